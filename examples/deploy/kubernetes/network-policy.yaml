# Without TLS a node's actor and data ports are not authenticated, so only pods with a node may reach 7946 to 7949.
# All other ports stay open, because routers, llm-d, Dynamo and NCCL use many, some chosen at random.
# Policies add up: in a namespace that denies by default, delete the second rule. The network plug-in must support endPort.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: kvferry
spec:
  podSelector:
    matchExpressions: [{key: kvferry/node, operator: Exists}]
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchExpressions: [{key: kvferry/node, operator: Exists}]
    - ports:
        - {protocol: TCP, port: 1, endPort: 7945}
        - {protocol: TCP, port: 7950, endPort: 65535}
        - {protocol: UDP, port: 1, endPort: 7945}
        - {protocol: UDP, port: 7950, endPort: 65535}
