# Lets a namePrefix or nameSuffix of the ConfigMap reach the kinds that kustomize does not know.
nameReference:
  - kind: ConfigMap
    fieldSpecs:
      - {kind: DisaggregatedSet, path: spec/roles/spec/leaderWorkerTemplate/workerTemplate/spec/containers/envFrom/configMapRef/name}
      - {kind: DynamoGraphDeployment, path: spec/components/podTemplate/spec/containers/envFrom/configMapRef/name}
