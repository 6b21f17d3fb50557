# A patch that gives the servers of kubernetes/servers.yaml RDMA. docs/kubernetes.md has the command.
spec:
  template:
    spec:
      # A pod cannot set its limit of locked memory. IPC_LOCK lifts the limit, but Kubernetes gives added capabilities only
      # to root. If the container runtime has LimitMEMLOCK=infinity, delete both securityContexts of this patch.
      securityContext: {runAsUser: 0, runAsNonRoot: false}
      containers:
        - name: engine
          securityContext:
            capabilities: {drop: [ALL], add: [IPC_LOCK]}
          env:
            - {name: KVFERRY_REQUIRE, value: verbs} # fail rather than fall back to TCP
          resources:
            limits: {rdma/ib: 1} # the name that the cluster's device plug-in advertises
