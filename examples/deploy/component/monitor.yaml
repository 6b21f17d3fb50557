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
        - {action: replace, targetLabel: job, replacement: kvferry} # KVFerryNodeDown names this job
