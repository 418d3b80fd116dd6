# Node groups in two regions, one with more memory. The database sees each node's group and labels.
apiVersion: pliantdb.dev/v1alpha1
kind: PliantCluster
metadata:
  name: catalog
spec:
  mode: Quorum
  storage: {size: 50Gi}
  nodeGroups:
    - name: east
      nodes: 2
      labels: {tier: fast}
      nodeSelector: {topology.kubernetes.io/region: east}
      resources: {requests: {cpu: "1", memory: 4Gi}, limits: {memory: 4Gi}}
    - name: west
      nodes: 1
      nodeSelector: {topology.kubernetes.io/region: west}
