# Quorum mode: a write is acknowledged once two of three nodes have it on disk, so the cluster tolerates the loss of any
# one node.
apiVersion: pliantdb.dev/v1alpha1
kind: PliantCluster
metadata:
  name: orders
spec:
  mode: Quorum
  nodes: 3
  storage: {size: 50Gi}
  # The operator issues and renews the certificate for HTTP, WebSocket and QUIC. Clients must trust ca.crt from the
  # Secret orders-tls.
  tls: {issuer: SelfManaged}
