# Number of operator replicas. Leader election keeps one active; the others are standbys.
replicas: 1

# PliantDB publishes no images, so image.repository and node.image are required: see docs/kubernetes/install.md.
image:
  repository: ""
  # If empty, the chart's appVersion is used.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The default image for database nodes, used when a PliantCluster does not specify one.
node:
  image: ""
  # If empty, the chart's appVersion is used. Changing it does not restart running clusters: each adopts the new version
  # at its next spec change.
  version: ""

# Restricts the operator and its RBAC permissions to this namespace. If empty, the operator manages all namespaces.
# A restricted operator cannot read Kubernetes nodes, so it cannot confirm that a leader is down after its pod was
# force-deleted. Failover then requires explicitly accepting the risk of split brain.
watchNamespace: ""

# The DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local

# Install the CRDs and upgrade them with the chart. Uninstalling the chart keeps them, because deleting them would
# delete every database.
crds:
  install: true

log:
  # text or json
  format: json
  # error, warn, info, debug, trace, or a filter such as pliant_operator=debug,kube=info
  level: info

resources:
  # A busy Kubernetes node shares its CPU in proportion to the requests. With much less than the database pods, the
  # operator reconciles late and can lose its Lease.
  requests: {cpu: 250m, memory: 32Mi}
  limits: {memory: 128Mi}

# The image runs as user 65532. runAsUser is omitted so that OpenShift can assign a user.
podSecurityContext:
  runAsNonRoot: true
  seccompProfile: {type: RuntimeDefault}

podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""

# PodMonitors for the operator, and for the pods of every PliantCluster that sets spec.metrics.enabled. They and the
# PrometheusRule need the CRDs of the Prometheus Operator.
podMonitor:
  enabled: false
  # Labels that your Prometheus selects PodMonitors by.
  labels: {}
  # If empty, the scrape interval of Prometheus is used.
  interval: ""

# Alerts on the metrics that the PodMonitors collect.
prometheusRule:
  enabled: false
  # Labels that your Prometheus selects PrometheusRules by.
  labels: {}
  # Labels to add to every alert.
  alertLabels: {}
  disabledAlerts: []
  # The project is not published at this address. Set the URL of docs/runbooks in your copy of the repository.
  runbookUrl: https://github.com/pliantdb/pliantdb/blob/main/docs/runbooks
  thresholds:
    certificateDays: 7
    diskReserveMultiple: 2
    failedRequestPercent: 5
    replicationLagEntries: 10000

# A ConfigMap with a dashboard, for Grafana's sidecar.
grafanaDashboard:
  enabled: false
  # If empty, the release's namespace is used.
  namespace: ""
  labels: {grafana_dashboard: "1"}
  annotations: {}

# NetworkPolicies that restrict incoming traffic to the operator, and to the database pods in the listed namespaces.
networkPolicy:
  enabled: false
  namespaces: []
  # The peers that may use the client ports. The default is every pod in the cluster's namespace.
  clients:
    - podSelector: {}
  # The peers that may read metrics.
  scrapers:
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: monitoring}
