# What each server's pod gets. This object is not applied.
apiVersion: kvferry/v1
kind: PodParts
metadata:
  name: kvferry
  annotations: {config.kubernetes.io/local-config: "true"}
label: server # kustomize would turn "true" into a boolean
key: {name: KVFERRY_GOSSIP_KEY_FILE, value: /etc/kvferry/gossip.key}
http: {name: KVFERRY_HTTP, value: "0.0.0.0:7950"} # other pods can only read
port: {name: kvferry-http, containerPort: 7950, protocol: TCP}
mount: {name: kvferry, mountPath: /etc/kvferry, readOnly: true}
volume: {name: kvferry, secret: {secretName: kvferry}}
