# A prefill and a decode deployment of vLLM, each pod with its node as a native sidecar (Kubernetes 1.29+).
# Set the two images and the model, and then:
#
#   kubectl create secret generic kvferry --from-literal=gossip.key="$(head -c 32 /dev/urandom | base64)"
#   kubectl apply -f kubernetes.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: kvferry
data:
  kvferry.yaml: |
    join: [kvferry] # the service below
    engine-socket: /run/kvferry/engines.sock
    gossip-key-file: /etc/kvferry/gossip.key
    http: 0.0.0.0:7950 # for probes, Prometheus and routers; other pods can only read
    drain-delay: 5s # until the services have dropped the pod
    drain-timeout: 20s
    log-json: true
---
apiVersion: v1
kind: Service
metadata:
  name: kvferry
spec:
  clusterIP: None
  # Nodes must find each other while their pods are not ready yet.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/part-of: kvferry}
  ports:
    - {name: gossip, port: 7946}
    - {name: kvferry-http, port: 7950}
---
# The actor and data ports are not authenticated, so only nodes may reach them.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: kvferry
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/part-of: kvferry}
  ingress:
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/part-of: kvferry}
    - ports: [{port: 7950}, {port: 8000}]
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
      labels: {app.kubernetes.io/name: prefill, app.kubernetes.io/part-of: kvferry}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "7950"}
    spec:
      # The engine socket admits only the node's own user and root.
      securityContext: {runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000, runAsNonRoot: true}
      # After a crash of the node, the engine reuses pages only when it has seen that process exit.
      shareProcessNamespace: true
      # 25 s for the preStop hooks, 25 s for the engine to stop, and 10 s for the node.
      terminationGracePeriodSeconds: 60
      initContainers:
        - name: kvferry
          image: registry.example.com/kvferry # built from the Dockerfile
          # A sidecar starts before the engine and stops after it.
          restartPolicy: Always
          args: [run, --config, /etc/kvferry/kvferry.yaml]
          env:
            - {name: KVFERRY_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: KVFERRY_ADVERTISE, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
          ports:
            - {name: kvferry-http, containerPort: 7950}
          # The engine starts only after this probe has passed, so it must not depend on the engine.
          startupProbe: {httpGet: {path: /healthz, port: 7950}, periodSeconds: 1, failureThreshold: 60}
          livenessProbe: {httpGet: {path: /healthz, port: 7950}, timeoutSeconds: 5}
          readinessProbe: {httpGet: {path: /readyz, port: 7950}, periodSeconds: 2, timeoutSeconds: 2}
          # SIGTERM reaches a sidecar only after the engine has exited. This hook runs at once.
          lifecycle:
            preStop: {exec: {command: [kvferry, drain]}}
          # No CPU limit: the tcp provider copies the data, and throttling delays every request.
          resources:
            requests: {cpu: "2", memory: 512Mi}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: socket, mountPath: /run/kvferry}
            - {name: settings, mountPath: /etc/kvferry, readOnly: true}
      containers:
        - name: engine
          image: registry.example.com/vllm-kvferry # vLLM with the Python package installed
          command: [vllm, serve, Qwen/Qwen3-0.6B, --port, "8000", --kv-transfer-config]
          args:
            - >-
              {"kv_connector": "KVFerryConnector", "kv_connector_module_path": "kvferry.vllm",
              "kv_role": "kv_producer", "kv_load_failure_policy": "recompute"}
          env:
            - {name: KVFERRY_ENGINE_SOCKET, value: /run/kvferry/engines.sock}
            # The image may have no account for user 1000.
            - {name: USER, value: engine}
            - {name: HOME, value: /tmp}
          ports:
            - {name: http, containerPort: 8000}
          readinessProbe: {httpGet: {path: /health, port: 8000}}
          # The engine must outlive the drain.
          lifecycle:
            preStop: {exec: {command: [sleep, "25"]}}
          resources:
            limits: {nvidia.com/gpu: 1}
          volumeMounts:
            - {name: socket, mountPath: /run/kvferry}
            - {name: shm, mountPath: /dev/shm}
      volumes:
        - {name: socket, emptyDir: {}}
        - {name: shm, emptyDir: {medium: Memory}}
        - name: settings
          projected:
            sources: [{configMap: {name: kvferry}}, {secret: {name: kvferry}}]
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
      labels: {app.kubernetes.io/name: decode, app.kubernetes.io/part-of: kvferry}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "7950"}
    spec:
      securityContext: {runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000, runAsNonRoot: true}
      shareProcessNamespace: true
      terminationGracePeriodSeconds: 60
      initContainers:
        - name: kvferry
          image: registry.example.com/kvferry
          restartPolicy: Always
          args: [run, --config, /etc/kvferry/kvferry.yaml]
          env:
            - {name: KVFERRY_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: KVFERRY_ADVERTISE, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
          ports:
            - {name: kvferry-http, containerPort: 7950}
          startupProbe: {httpGet: {path: /healthz, port: 7950}, periodSeconds: 1, failureThreshold: 60}
          livenessProbe: {httpGet: {path: /healthz, port: 7950}, timeoutSeconds: 5}
          readinessProbe: {httpGet: {path: /readyz, port: 7950}, periodSeconds: 2, timeoutSeconds: 2}
          lifecycle:
            preStop: {exec: {command: [kvferry, drain]}}
          resources:
            requests: {cpu: "2", memory: 512Mi}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: socket, mountPath: /run/kvferry}
            - {name: settings, mountPath: /etc/kvferry, readOnly: true}
      containers:
        - name: engine
          image: registry.example.com/vllm-kvferry
          command: [vllm, serve, Qwen/Qwen3-0.6B, --port, "8000", --kv-transfer-config]
          args:
            - >-
              {"kv_connector": "KVFerryConnector", "kv_connector_module_path": "kvferry.vllm",
              "kv_role": "kv_consumer", "kv_load_failure_policy": "recompute"}
          env:
            - {name: KVFERRY_ENGINE_SOCKET, value: /run/kvferry/engines.sock}
            - {name: USER, value: engine}
            - {name: HOME, value: /tmp}
          ports:
            - {name: http, containerPort: 8000}
          readinessProbe: {httpGet: {path: /health, port: 8000}}
          lifecycle:
            preStop: {exec: {command: [sleep, "25"]}}
          resources:
            limits: {nvidia.com/gpu: 1}
          volumeMounts:
            - {name: socket, mountPath: /run/kvferry}
            - {name: shm, mountPath: /dev/shm}
      volumes:
        - {name: socket, emptyDir: {}}
        - {name: shm, emptyDir: {medium: Memory}}
        - name: settings
          projected:
            sources: [{configMap: {name: kvferry}}, {secret: {name: kvferry}}]
