# Adds the gossip key, a PodMonitor and the alert rules to the servers of llm-d or Dynamo. docs/kubernetes.md has the commands.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [pod.yaml, monitor.yaml, rules.yaml]
replacements:
  - path: replacements.yaml
