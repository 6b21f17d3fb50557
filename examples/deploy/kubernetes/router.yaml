# Clients send their requests to the Service "router". Prefill's answer names its pod, so the servers' Services may have
# several replicas. They balance connections, not requests; for more, use llm-d or Dynamo.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: router
spec:
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: router}
  template:
    metadata:
      labels: {app.kubernetes.io/name: router}
    spec:
      securityContext: {runAsUser: 1000, runAsGroup: 1000, runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      automountServiceAccountToken: false
      enableServiceLinks: false
      containers:
        - name: router
          image: registry.example.com/vllm-router # any Python image after "pip install vllm-router"
          command: [vllm-router]
          args:
            - --host=0.0.0.0
            - --port=8080
            - --vllm-pd-disaggregation
            - --kv-connector=nixl # the format of the requests, which KVFerry shares
            - --policy=round_robin
            - --prefill
            - http://prefill:8000
            - --decode
            - http://decode:8000
            - --worker-startup-timeout-secs=1800
            - --worker-startup-check-interval=2
          ports:
            - {name: http, containerPort: 8080}
          readinessProbe: {httpGet: {path: /health, port: http}, periodSeconds: 5, timeoutSeconds: 5}
          resources:
            requests: {cpu: "1", memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
---
apiVersion: v1
kind: Service
metadata:
  name: router
spec:
  selector: {app.kubernetes.io/name: router}
  ports:
    - {name: http, port: 8000, targetPort: http}
