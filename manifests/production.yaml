# A production cluster, as docs/production/checklist.md describes it. Replace the bucket, and create its Secret.
apiVersion: pliantdb.dev/v1alpha1
kind: PliantCluster
metadata:
  name: shop
spec:
  # Tolerates the loss of any one node.
  mode: Quorum
  nodes: 3
  autoscaling: {maxNodes: 12}
  # Pin the version. To upgrade, change this line.
  version: 0.1.2
  storage:
    size: 50Gi
    # The storage class must allow expansion.
    maxSize: 500Gi
    # Keep the volumes when this resource is deleted. A new PliantCluster with the same name reuses them.
    retention: Retain
  resources:
    requests: {cpu: "1", memory: 2Gi}
    # Autoscaling measures the load against the CPU limit. The memory limit also sizes the block cache and the write buffers.
    limits: {cpu: "2", memory: 2Gi}
  tls: {issuer: SelfManaged}
  metrics: {enabled: true}
  maintenance:
    windows:
      - {name: nightly, start: "0 2 * * *", duration: 3h, timeZone: UTC}
    apply: {upgrade: InWindow}
  podTemplate:
    labels: {team: checkout}
    # Time for in-flight requests to finish during shutdown.
    terminationGracePeriodSeconds: 60
---
apiVersion: pliantdb.dev/v1alpha1
kind: PliantBackupSchedule
metadata:
  name: shop
spec:
  cluster: shop
  schedule: "0 0 * * *"
  destination:
    url: s3://acme-backups/shop
    # With AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION.
    credentialsSecret: shop-backups
  retention: {count: 14}
  verify: true
  # Allows a restore to any second.
  continuous: {enabled: true}
