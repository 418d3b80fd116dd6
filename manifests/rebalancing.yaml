# A quorum cluster that rebalances only at night, and a database whose replicas stay in one region.
apiVersion: pliantdb.dev/v1alpha1
kind: PliantCluster
metadata:
  name: shop
spec:
  mode: Quorum
  nodes: 5
  storage: {size: 50Gi}
  rebalance:
    approval: Automatic
    # Per second, for the whole cluster. Omit both limits for automatic pacing.
    bandwidth: 64Mi
    maxConcurrentMoves: 2
    repairDelay: 10m
  maintenance:
    windows:
      - {name: nights, start: "0 2 * * *", duration: 3h, timeZone: Europe/Berlin, startCutoff: 15m, allow: [Rebalance]}
---
apiVersion: pliantdb.dev/v1alpha1
kind: PliantDatabase
metadata:
  name: orders
spec:
  cluster: shop
  replicationFactor: 3
  placement:
    filter: node.labels.region == 'eu-central-1'
    spreadBy: zone
  deletionPolicy: Retain
