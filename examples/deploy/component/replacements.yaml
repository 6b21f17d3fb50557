# Copies each part of pod.yaml into the pods of llm-d's DisaggregatedSet and Deployments, and of both versions of Dynamo's graph.

# The first four entries change nothing. They fail if the servers are not where the others look, which would add new ones.
- sourceValue: worker
  targets:
    - select: {kind: DynamoGraphDeployment, version: v1alpha1}
      fieldPaths: [spec.services.prefill.componentType, spec.services.decode.componentType]
- sourceValue: prefill
  targets:
    - select: {kind: DynamoGraphDeployment, version: v1beta1}
      fieldPaths: ["spec.components.[type=prefill].type"]
- sourceValue: decode
  targets:
    - select: {kind: DynamoGraphDeployment, version: v1beta1}
      fieldPaths: ["spec.components.[type=decode].type"]
- sourceValue: modelserver
  targets:
    - select: {kind: DisaggregatedSet}
      fieldPaths: ["spec.roles.*.spec.leaderWorkerTemplate.workerTemplate.spec.containers.[name=^modelserver$].name"]
    - select: {kind: Deployment, labelSelector: llm-d.ai/role}
      fieldPaths: ["spec.template.spec.containers.[name=^modelserver$].name"]

- source: {kind: PodParts, fieldPath: label}
  targets:
    - select: {kind: DisaggregatedSet}
      options: {create: true}
      fieldPaths:
        - spec.roles.*.spec.leaderWorkerTemplate.workerTemplate.metadata.labels.kvferry/node
    - select: {kind: Deployment, labelSelector: llm-d.ai/role}
      options: {create: true}
      fieldPaths:
        - spec.template.metadata.labels.kvferry/node
    - select: {kind: DynamoGraphDeployment, version: v1beta1}
      options: {create: true}
      fieldPaths:
        - spec.components.[type=prefill|decode].podTemplate.metadata.labels.kvferry/node
    - select: {kind: DynamoGraphDeployment, version: v1alpha1}
      options: {create: true}
      fieldPaths:
        - spec.services.prefill.extraPodMetadata.labels.kvferry/node
        - spec.services.decode.extraPodMetadata.labels.kvferry/node

- source: {kind: PodParts, fieldPath: key}
  targets:
    - select: {kind: DisaggregatedSet}
      options: {create: true}
      fieldPaths:
        - spec.roles.*.spec.leaderWorkerTemplate.workerTemplate.spec.containers.[name=modelserver].env.[name=KVFERRY_GOSSIP_KEY_FILE]
    - select: {kind: Deployment, labelSelector: llm-d.ai/role}
      options: {create: true}
      fieldPaths:
        - spec.template.spec.containers.[name=modelserver].env.[name=KVFERRY_GOSSIP_KEY_FILE]
    - select: {kind: DynamoGraphDeployment, version: v1beta1}
      options: {create: true}
      fieldPaths:
        - spec.components.[type=prefill|decode].podTemplate.spec.containers.[name=main].env.[name=KVFERRY_GOSSIP_KEY_FILE]
    - select: {kind: DynamoGraphDeployment, version: v1alpha1}
      options: {create: true}
      fieldPaths:
        - spec.services.prefill.extraPodSpec.mainContainer.env.[name=KVFERRY_GOSSIP_KEY_FILE]
        - spec.services.decode.extraPodSpec.mainContainer.env.[name=KVFERRY_GOSSIP_KEY_FILE]

- source: {kind: PodParts, fieldPath: http}
  targets:
    - select: {kind: DisaggregatedSet}
      options: {create: true}
      fieldPaths:
        - spec.roles.*.spec.leaderWorkerTemplate.workerTemplate.spec.containers.[name=modelserver].env.[name=KVFERRY_HTTP]
    - select: {kind: Deployment, labelSelector: llm-d.ai/role}
      options: {create: true}
      fieldPaths:
        - spec.template.spec.containers.[name=modelserver].env.[name=KVFERRY_HTTP]
    - select: {kind: DynamoGraphDeployment, version: v1beta1}
      options: {create: true}
      fieldPaths:
        - spec.components.[type=prefill|decode].podTemplate.spec.containers.[name=main].env.[name=KVFERRY_HTTP]
    - select: {kind: DynamoGraphDeployment, version: v1alpha1}
      options: {create: true}
      fieldPaths:
        - spec.services.prefill.extraPodSpec.mainContainer.env.[name=KVFERRY_HTTP]
        - spec.services.decode.extraPodSpec.mainContainer.env.[name=KVFERRY_HTTP]

- source: {kind: PodParts, fieldPath: port}
  targets:
    - select: {kind: DisaggregatedSet}
      options: {create: true}
      fieldPaths:
        - spec.roles.*.spec.leaderWorkerTemplate.workerTemplate.spec.containers.[name=modelserver].ports.[name=kvferry-http]
    - select: {kind: Deployment, labelSelector: llm-d.ai/role}
      options: {create: true}
      fieldPaths:
        - spec.template.spec.containers.[name=modelserver].ports.[name=kvferry-http]
    - select: {kind: DynamoGraphDeployment, version: v1beta1}
      options: {create: true}
      fieldPaths:
        - spec.components.[type=prefill|decode].podTemplate.spec.containers.[name=main].ports.[name=kvferry-http]
    - select: {kind: DynamoGraphDeployment, version: v1alpha1}
      options: {create: true}
      fieldPaths:
        - spec.services.prefill.extraPodSpec.mainContainer.ports.[name=kvferry-http]
        - spec.services.decode.extraPodSpec.mainContainer.ports.[name=kvferry-http]

- source: {kind: PodParts, fieldPath: mount}
  targets:
    - select: {kind: DisaggregatedSet}
      options: {create: true}
      fieldPaths:
        - spec.roles.*.spec.leaderWorkerTemplate.workerTemplate.spec.containers.[name=modelserver].volumeMounts.[name=kvferry]
    - select: {kind: Deployment, labelSelector: llm-d.ai/role}
      options: {create: true}
      fieldPaths:
        - spec.template.spec.containers.[name=modelserver].volumeMounts.[name=kvferry]
    - select: {kind: DynamoGraphDeployment, version: v1beta1}
      options: {create: true}
      fieldPaths:
        - spec.components.[type=prefill|decode].podTemplate.spec.containers.[name=main].volumeMounts.[name=kvferry]
    - select: {kind: DynamoGraphDeployment, version: v1alpha1}
      options: {create: true}
      fieldPaths:
        - spec.services.prefill.extraPodSpec.mainContainer.volumeMounts.[name=kvferry]
        - spec.services.decode.extraPodSpec.mainContainer.volumeMounts.[name=kvferry]

- source: {kind: PodParts, fieldPath: volume}
  targets:
    - select: {kind: DisaggregatedSet}
      options: {create: true}
      fieldPaths:
        - spec.roles.*.spec.leaderWorkerTemplate.workerTemplate.spec.volumes.[name=kvferry]
    - select: {kind: Deployment, labelSelector: llm-d.ai/role}
      options: {create: true}
      fieldPaths:
        - spec.template.spec.volumes.[name=kvferry]
    - select: {kind: DynamoGraphDeployment, version: v1beta1}
      options: {create: true}
      fieldPaths:
        - spec.components.[type=prefill|decode].podTemplate.spec.volumes.[name=kvferry]
    - select: {kind: DynamoGraphDeployment, version: v1alpha1}
      options: {create: true}
      fieldPaths:
        - spec.services.prefill.extraPodSpec.volumes.[name=kvferry]
        - spec.services.decode.extraPodSpec.volumes.[name=kvferry]
