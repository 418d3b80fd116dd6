# A single-leader cluster that fails over automatically when the leader has been unreachable for 30 seconds. A failover
# loses acknowledged writes that were not yet replicated.
apiVersion: pliantdb.dev/v1alpha1
kind: PliantCluster
metadata:
  name: sessions
spec:
  mode: OneLeader
  nodes: 3
  failover: {policy: Automatic, delay: 30s}
  storage: {size: 20Gi}
