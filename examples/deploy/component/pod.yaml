# What each server's pod gets. A container's own env wins over these defaults.
apiVersion: v1
kind: ConfigMap
metadata:
  name: kvferry-defaults
data:
  KVFERRY_GOSSIP_KEY_FILE: /etc/kvferry/gossip.key
  KVFERRY_HTTP: 0.0.0.0:7950 # other pods can only read
---
# This object is not applied.
apiVersion: kvferry/v1
kind: PodParts
metadata:
  name: kvferry
  annotations: {config.kubernetes.io/local-config: "true"}
label: server # kustomize would turn "true" into a boolean
defaults: {configMapRef: {name: kvferry-defaults}}
key: {name: KVFERRY_GOSSIP_KEY_FILE, value: /etc/kvferry/gossip.key} # these two repeat the defaults for Dynamo's v1alpha1
http: {name: KVFERRY_HTTP, value: "0.0.0.0:7950"}
mount: {name: kvferry, mountPath: /etc/kvferry, readOnly: true}
volume: {name: kvferry, secret: {secretName: kvferry}}
names: {worker: worker, prefill: prefill, decode: decode, main: main, modelserver: modelserver} # kubectl before 1.34 has no sourceValue
