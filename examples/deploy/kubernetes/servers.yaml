# A prefill and a decode server of vLLM. Each starts its own KVFerry node, and decode's node finds prefill's at the
# first request. docs/kubernetes.md has the commands.
apiVersion: v1
kind: ConfigMap
metadata:
  name: kvferry
data:
  KVFERRY_GOSSIP_KEY_FILE: /etc/kvferry/gossip.key # each deployment needs its own key, or its own KVFERRY_CLUSTER
  KVFERRY_BIND: 0.0.0.0:7946 # fixed ports for the NetworkPolicy; on IPv6 "[::]:7946"
  KVFERRY_HTTP: 0.0.0.0:7950 # for Prometheus; other pods can only read
  # The image may have no account for the pod's user.
  USER: engine
  HOME: /home/engine
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: prefill
spec:
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: prefill}
  template:
    metadata:
      labels: {app.kubernetes.io/name: prefill, kvferry/node: "true"}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "7950"} # the node's metrics
    spec:
      securityContext: {runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000, runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      automountServiceAccountToken: false
      enableServiceLinks: false # a Service named vllm would set VLLM_PORT
      terminationGracePeriodSeconds: 65 # the hook, --shutdown-timeout, and 15 s to exit
      tolerations:
        - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}
      containers:
        - name: engine
          image: registry.example.com/vllm-kvferry # vLLM's image with the wheel: see ../Dockerfile
          command: [vllm, serve]
          args:
            - Qwen/Qwen3-0.6B
            - --port=8000
            - --shutdown-timeout=45
            - --kv-transfer-config
            - >-
              {"kv_connector": "NixlConnector", "kv_connector_module_path": "kvferry.vllm",
              "kv_role": "kv_producer", "kv_load_failure_policy": "recompute"}
          envFrom:
            - configMapRef: {name: kvferry}
          env:
            - {name: KVFERRY_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: KVFERRY_ADVERTISE, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
          ports:
            - {name: http, containerPort: 8000}
            - {name: kvferry-http, containerPort: 7950}
          startupProbe: {httpGet: {path: /health, port: http}, periodSeconds: 5, failureThreshold: 360} # 30 minutes for the model
          livenessProbe: {httpGet: {path: /health, port: http}, timeoutSeconds: 5}
          readinessProbe: {httpGet: {path: /readyz, port: kvferry-http}, periodSeconds: 2, timeoutSeconds: 3} # fails during a drain
          lifecycle:
            preStop: {exec: {command: [sleep, "5"]}} # until the Service has dropped the pod; then vLLM finishes its requests
          resources: # no CPU limit: over TCP the node copies the data, and throttling delays every request
            requests: {cpu: "6", memory: 24Gi, ephemeral-storage: 10Gi}
            limits: {memory: 24Gi, nvidia.com/gpu: 1}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: key, mountPath: /etc/kvferry, readOnly: true}
            - {name: home, mountPath: /home/engine}
            - {name: tmp, mountPath: /tmp}
            - {name: shm, mountPath: /dev/shm}
      volumes:
        - {name: key, secret: {secretName: kvferry, defaultMode: 0440}}
        - {name: home, emptyDir: {}} # the model and compiled kernels
        - {name: tmp, emptyDir: {}} # the sockets of the node and of vLLM
        - {name: shm, emptyDir: {medium: Memory, sizeLimit: 8Gi}} # counts towards the memory limit
---
apiVersion: v1
kind: Service
metadata:
  name: prefill
  annotations: {prometheus.io/scrape: "true", prometheus.io/port: "8000"} # vLLM's metrics
spec:
  selector: {app.kubernetes.io/name: prefill}
  ports:
    - {name: http, port: 8000, targetPort: http}
---
# The same as prefill, except for the name and kv_role.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: decode
spec:
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: decode}
  template:
    metadata:
      labels: {app.kubernetes.io/name: decode, kvferry/node: "true"}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "7950"}
    spec:
      securityContext: {runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000, runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 65
      tolerations:
        - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}
      containers:
        - name: engine
          image: registry.example.com/vllm-kvferry
          command: [vllm, serve]
          args:
            - Qwen/Qwen3-0.6B
            - --port=8000
            - --shutdown-timeout=45
            - --kv-transfer-config
            - >-
              {"kv_connector": "NixlConnector", "kv_connector_module_path": "kvferry.vllm",
              "kv_role": "kv_consumer", "kv_load_failure_policy": "recompute"}
          envFrom:
            - configMapRef: {name: kvferry}
          env:
            - {name: KVFERRY_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: KVFERRY_ADVERTISE, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
          ports:
            - {name: http, containerPort: 8000}
            - {name: kvferry-http, containerPort: 7950}
          startupProbe: {httpGet: {path: /health, port: http}, periodSeconds: 5, failureThreshold: 360}
          livenessProbe: {httpGet: {path: /health, port: http}, timeoutSeconds: 5}
          readinessProbe: {httpGet: {path: /readyz, port: kvferry-http}, periodSeconds: 2, timeoutSeconds: 3}
          lifecycle:
            preStop: {exec: {command: [sleep, "5"]}}
          resources:
            requests: {cpu: "6", memory: 24Gi, ephemeral-storage: 10Gi}
            limits: {memory: 24Gi, nvidia.com/gpu: 1}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: key, mountPath: /etc/kvferry, readOnly: true}
            - {name: home, mountPath: /home/engine}
            - {name: tmp, mountPath: /tmp}
            - {name: shm, mountPath: /dev/shm}
      volumes:
        - {name: key, secret: {secretName: kvferry, defaultMode: 0440}}
        - {name: home, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
        - {name: shm, emptyDir: {medium: Memory, sizeLimit: 8Gi}}
---
apiVersion: v1
kind: Service
metadata:
  name: decode
  annotations: {prometheus.io/scrape: "true", prometheus.io/port: "8000"}
spec:
  selector: {app.kubernetes.io/name: decode}
  ports:
    - {name: http, port: 8000, targetPort: http}
