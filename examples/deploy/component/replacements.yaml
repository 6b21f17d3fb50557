# Copies each part of pod.yaml into the pods of llm-d's DisaggregatedSet and Deployments, and of both versions of Dynamo's graph.
#
# In [field=value], the value is a regular expression that may match a part of a name, so names are anchored. If nothing
# matches, kustomize appends an item with that very text and searches again. "|\|" lets it find that item, and "[new=...]" always appends.
#
# Dynamo's operator lets a container's list replace its default. So no port is added: the default probes name a default port.

# The first five entries change nothing. They fail if the servers are not where the others look, which would add new ones.
- source: {kind: PodParts, fieldPath: names.worker}
  targets:
    - select: {kind: DynamoGraphDeployment, version: v1alpha1}
      fieldPaths: [spec.services.prefill.componentType, spec.services.decode.componentType]
- source: {kind: PodParts, fieldPath: names.prefill}
  targets:
    - select: {kind: DynamoGraphDeployment, version: v1beta1}
      fieldPaths: ["spec.components.[type=prefill].type"]
- source: {kind: PodParts, fieldPath: names.decode}
  targets:
    - select: {kind: DynamoGraphDeployment, version: v1beta1}
      fieldPaths: ["spec.components.[type=decode].type"]
- source: {kind: PodParts, fieldPath: names.main}
  targets:
    - select: {kind: DynamoGraphDeployment, version: v1beta1}
      fieldPaths:
        - spec.components.[type=prefill].podTemplate.spec.containers.[name=^main$].name
        - spec.components.[type=decode].podTemplate.spec.containers.[name=^main$].name
- source: {kind: PodParts, fieldPath: names.modelserver}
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

- source: {kind: PodParts, fieldPath: defaults}
  targets:
    - select: {kind: DisaggregatedSet}
      options: {create: true}
      fieldPaths:
        - spec.roles.*.spec.leaderWorkerTemplate.workerTemplate.spec.containers.[name=^modelserver$].envFrom.[new=defaults]
    - select: {kind: Deployment, labelSelector: llm-d.ai/role}
      options: {create: true}
      fieldPaths:
        - spec.template.spec.containers.[name=^modelserver$].envFrom.[new=defaults]
    - select: {kind: DynamoGraphDeployment, version: v1beta1}
      options: {create: true}
      fieldPaths:
        - spec.components.[type=prefill|decode].podTemplate.spec.containers.[name=^main$].envFrom.[new=defaults]

# In v1alpha1, envFrom would replace a service's envFromSecret. The graph's variables are the weakest there.
- source: {kind: PodParts, fieldPath: key}
  targets:
    - select: {kind: DynamoGraphDeployment, version: v1alpha1}
      options: {create: true}
      fieldPaths: ["spec.envs.[new=key]"]
- source: {kind: PodParts, fieldPath: http}
  targets:
    - select: {kind: DynamoGraphDeployment, version: v1alpha1}
      options: {create: true}
      fieldPaths: ["spec.envs.[new=http]"]

- source: {kind: PodParts, fieldPath: mount}
  targets:
    - select: {kind: DisaggregatedSet}
      options: {create: true}
      fieldPaths:
        - spec.roles.*.spec.leaderWorkerTemplate.workerTemplate.spec.containers.[name=^modelserver$].volumeMounts.[name=^kvferry$|\|]
    - select: {kind: Deployment, labelSelector: llm-d.ai/role}
      options: {create: true}
      fieldPaths:
        - spec.template.spec.containers.[name=^modelserver$].volumeMounts.[name=^kvferry$|\|]
    - select: {kind: DynamoGraphDeployment, version: v1beta1}
      options: {create: true}
      fieldPaths:
        - spec.components.[type=prefill|decode].podTemplate.spec.containers.[name=^main$].volumeMounts.[name=^kvferry$|\|]
    - select: {kind: DynamoGraphDeployment, version: v1alpha1}
      options: {create: true}
      fieldPaths:
        - spec.services.prefill.extraPodSpec.mainContainer.volumeMounts.[name=^kvferry$|\|]
        - spec.services.decode.extraPodSpec.mainContainer.volumeMounts.[name=^kvferry$|\|]

- source: {kind: PodParts, fieldPath: volume}
  targets:
    - select: {kind: DisaggregatedSet}
      options: {create: true}
      fieldPaths:
        - spec.roles.*.spec.leaderWorkerTemplate.workerTemplate.spec.volumes.[name=^kvferry$|\|]
    - select: {kind: Deployment, labelSelector: llm-d.ai/role}
      options: {create: true}
      fieldPaths:
        - spec.template.spec.volumes.[name=^kvferry$|\|]
    - select: {kind: DynamoGraphDeployment, version: v1beta1}
      options: {create: true}
      fieldPaths:
        - spec.components.[type=prefill|decode].podTemplate.spec.volumes.[name=^kvferry$|\|]
    - select: {kind: DynamoGraphDeployment, version: v1alpha1}
      options: {create: true}
      fieldPaths:
        - spec.services.prefill.extraPodSpec.volumes.[name=^kvferry$|\|]
        - spec.services.decode.extraPodSpec.volumes.[name=^kvferry$|\|]
