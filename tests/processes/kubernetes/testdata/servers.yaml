# The shapes of llm-d's and Dynamo's servers, reduced to the fields that the component reads or could damage.
# Some servers have their own KVFERRY_HTTP, and some names contain those that the component looks for.
apiVersion: disaggregatedset.x-k8s.io/v1
kind: DisaggregatedSet
metadata: {name: set}
spec:
  roles:
    - name: prefill
      spec:
        leaderWorkerTemplate:
          workerTemplate:
            spec:
              containers: [{name: modelserver, image: engine}]
    - name: decode
      spec:
        leaderWorkerTemplate:
          workerTemplate:
            metadata: {labels: {llm-d.ai/role: decode}}
            spec:
              containers:
                - {name: modelserver-sidecar, image: other}
                - name: modelserver
                  image: engine
                  env: [{name: KVFERRY_HTTP_TOKEN_FILE, value: /tls/token}]
                  envFrom: [{prefix: KVFERRY_, configMapRef: {name: own}}]
                  ports: [{name: modelserver, containerPort: 8200}]
                  readinessProbe: {httpGet: {path: /health, port: modelserver}}
                  volumeMounts: [{name: kvferry-tls, mountPath: /tls}]
              volumes: [{name: kvferry-tls, secret: {secretName: tls}}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: decode, labels: {llm-d.ai/role: decode}}
spec:
  selector: {matchLabels: {app: decode}}
  template:
    metadata: {labels: {app: decode}}
    spec:
      containers: [{name: modelserver, image: engine, env: [{name: KVFERRY_HTTP, value: "0.0.0.0:8998"}]}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: router}
spec:
  selector: {matchLabels: {app: router}}
  template:
    metadata: {labels: {app: router}}
    spec:
      containers: [{name: router, image: other}]
---
apiVersion: nvidia.com/v1alpha1
kind: DynamoGraphDeployment
metadata: {name: alpha}
spec:
  services:
    Frontend: {componentType: frontend, extraPodSpec: {mainContainer: {image: other}}}
    prefill: {componentType: worker, subComponentType: prefill, extraPodSpec: {mainContainer: {image: engine}}}
    decode:
      componentType: worker
      subComponentType: decode
      envFromSecret: hub-token
      envs: [{name: KVFERRY_HTTP, value: "0.0.0.0:8998"}]
      volumeMounts: [{name: models, mountPoint: /models}]
      extraPodSpec: {mainContainer: {image: engine, env: [{name: KEPT, value: a}]}}
---
apiVersion: nvidia.com/v1alpha1
kind: DynamoGraphDeployment
metadata: {name: alpha-with-variables}
spec:
  envs: [{name: KVFERRY_HTTP, value: "0.0.0.0:8998"}, {name: KVFERRY_HTTP_TOKEN_FILE, value: /tls/token}]
  services:
    prefill: {componentType: worker, subComponentType: prefill, extraPodSpec: {mainContainer: {image: engine}}}
    decode: {componentType: worker, subComponentType: decode, extraPodSpec: {mainContainer: {image: engine}}}
---
apiVersion: nvidia.com/v1beta1
kind: DynamoGraphDeployment
metadata: {name: beta}
spec:
  env: [{name: KEPT, value: a}]
  components:
    - {name: a, type: frontend, podTemplate: {spec: {containers: [{name: main, image: other}]}}}
    - {name: b, type: prefill, podTemplate: {spec: {containers: [{name: main, image: engine}, {name: maintenance, image: other}]}}}
    - name: c
      type: decode
      podTemplate:
        spec:
          containers:
            - name: main
              image: engine
              env: [{name: KVFERRY_HTTP, value: "0.0.0.0:8998"}]
              envFrom: [{secretRef: {name: hub-token}}]
