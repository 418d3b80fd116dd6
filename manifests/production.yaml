# A production cluster, with a pinned version, resource limits and retained volumes.
apiVersion: pliantdb.dev/v1alpha1
kind: PliantCluster
metadata:
  name: shop
spec:
  # Tolerates the loss of any one node.
  mode: Quorum
  nodes: 3
  # Pin the version. To upgrade, change this line.
  version: 0.1.2
  storage:
    size: 50Gi
    # Keep the volumes when this resource is deleted. A new PliantCluster with the same name reuses them.
    retention: Retain
  resources:
    requests: {cpu: "1", memory: 2Gi}
    # The memory limit also sizes the block cache and the write buffers.
    limits: {memory: 2Gi}
  podTemplate:
    labels: {team: checkout}
    env:
      - {name: PLIANT_LOG_LEVEL, value: info}
    # Time for in-flight requests to finish during shutdown.
    terminationGracePeriodSeconds: 60
