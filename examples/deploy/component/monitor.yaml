# Scrapes each server's node. Add the labels by which your Prometheus selects monitors.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: kvferry
spec:
  selector:
    matchExpressions: [{key: kvferry/node, operator: Exists}]
  podMetricsEndpoints:
    - port: kvferry-http
      interval: 15s
      relabelings:
        # KVFerryNodeDown watches only the first job. A pod that loads its model has no node yet.
        - {action: replace, targetLabel: job, replacement: kvferry}
        - {action: replace, targetLabel: job, replacement: kvferry-unready, sourceLabels: [__meta_kubernetes_pod_ready], regex: "false|unknown"}
