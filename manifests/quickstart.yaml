# A small cluster: one leader and two followers, each with a 1Gi volume. `kubectl explain pliantcluster.spec` lists the
# other settings. To switch to quorum mode while clients keep writing:
#   kubectl patch pliantcluster quickstart --type merge -p '{"spec":{"mode":"Quorum"}}'
apiVersion: pliantdb.dev/v1alpha1
kind: PliantCluster
metadata:
  name: quickstart
spec:
  # To show the switch. A failover in this mode can lose acknowledged writes; without this line, the mode is Quorum.
  mode: OneLeader
  nodes: 3
  storage:
    size: 1Gi
