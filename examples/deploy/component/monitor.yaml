# Scrapes each server's node. Add the labels by which your Prometheus selects monitors.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: kvferry
spec:
  selector:
    matchExpressions: [{key: kvferry/node, operator: Exists}]
  podMetricsEndpoints:
    - interval: 15s
      relabelings:
        # A pod need not declare the node's port. It is 7950, or that of the annotation kvferry/port.
        - {action: replace, targetLabel: __tmp_port, replacement: "7950"}
        - {action: replace, targetLabel: __tmp_port, sourceLabels: [__meta_kubernetes_pod_annotation_kvferry_port], regex: (.+)}
        - {action: replace, targetLabel: __address__, sourceLabels: [__meta_kubernetes_pod_ip, __tmp_port], regex: (.+);(.+), replacement: "$1:$2"}
        - {action: replace, targetLabel: __address__, sourceLabels: [__meta_kubernetes_pod_ip, __tmp_port], regex: "(.*:.*);(.+)", replacement: "[$1]:$2"}
        - {action: labeldrop, regex: container} # all containers and ports of a pod then are one target
        - {action: replace, targetLabel: job, replacement: kvferry} # KVFerryNodeDown names this job
