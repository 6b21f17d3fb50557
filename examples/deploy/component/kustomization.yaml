# Adds the gossip key, a PodMonitor and the alert rules to the servers of llm-d or Dynamo. docs/kubernetes.md has the commands.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [pod.yaml, monitor.yaml, rules.yaml]
replacements:
  - path: replacements.yaml
configurations: [names.yaml]
transformers:
  # Of two variables with one name the later wins, so the two that replacements.yaml has appended move to the front.
  - |
    apiVersion: builtin
    kind: PatchTransformer
    metadata: {name: defaults-first}
    target: {kind: DynamoGraphDeployment, version: v1alpha1}
    patch: |
      - {op: move, from: /spec/envs/-1, path: /spec/envs/0}
      - {op: move, from: /spec/envs/-1, path: /spec/envs/0}
