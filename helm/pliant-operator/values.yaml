# How many replicas of the operator run. One acts, the others stand by.
replicas: 1

image:
  repository: docker.io/pliantdb/pliant-operator
  # Left empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The image of the database nodes of a PliantCluster that names no image of its own.
node:
  image: docker.io/pliantdb/pliant-node
  # Left empty: the chart's appVersion. A change does not restart running databases: they take it up with the
  # next change of their spec.
  version: ""

# Look after the PliantClusters of this namespace only, with rights in it alone. Left empty: of all namespaces.
# Machines are in no namespace: with rights in one only, the operator cannot see whether the machine of a leader is off whose
# pod was deleted by force, and others replace it only with the word that a split brain is accepted.
watchNamespace: ""

# The DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local

# Install the custom resource definitions, and update them with the chart. They stay when the chart is removed:
# removing them would remove every database.
crds:
  install: true

log:
  # text or json
  format: json
  # error, warn, info, debug, trace, or a filter such as pliant_operator=debug,kube=info
  level: info

resources:
  requests: {cpu: 10m, memory: 32Mi}
  limits: {memory: 128Mi}

# The image runs as user 65532. No user is named here, so that OpenShift can assign one.
podSecurityContext:
  runAsNonRoot: true
  seccompProfile: {type: RuntimeDefault}

podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
