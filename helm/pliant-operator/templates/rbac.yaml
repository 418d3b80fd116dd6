{{- $name := include "pliant-operator.name" . }}
{{- $everywhere := empty .Values.watchNamespace }}
{{- $scope := ternary "Cluster" "" $everywhere }}
{{- $scopedName := ternary (include "pliant-operator.clusterName" .) $name $everywhere }}
# The operator's permissions in the namespaces it manages. It cannot list Secrets, but RBAC cannot restrict access to
# names such as NAME-admin, so anyone with the operator's token can read any Secret by name. Set watchNamespace to limit
# this to one namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $scope }}Role
metadata:
  name: {{ $scopedName }}
  {{- with .Values.watchNamespace }}
  namespace: {{ . | quote }}
  {{- end }}
  labels: {{- include "pliant-operator.labels" . | nindent 4 }}
rules:
  - apiGroups: [pliantdb.dev]
    resources: [pliantclusters]
    verbs: [get, list, watch]
  - apiGroups: [pliantdb.dev]
    resources:
      - pliantclusters/status
      - pliantdatabases/status
      - pliantrebalances/status
      - pliantbackups/status
      - pliantbackupschedules/status
      - pliantusers/status
      - pliantroles/status
    verbs: [patch]
  # The operator patches only the finalizers.
  - apiGroups: [pliantdb.dev]
    resources: [pliantdatabases, pliantusers, pliantroles, pliantbackupschedules]
    verbs: [get, list, watch, patch]
  - apiGroups: [pliantdb.dev]
    resources: [pliantbackups]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [pliantdb.dev]
    resources: [pliantrebalances]
    verbs: [list, create, patch, delete]
  # Needed to own objects where the admission plugin OwnerReferencesPermissionEnforcement is on.
  - apiGroups: [pliantdb.dev]
    resources:
      - pliantclusters/finalizers
      - pliantdatabases/finalizers
      - pliantbackups/finalizers
      - pliantbackupschedules/finalizers
      - pliantusers/finalizers
    verbs: [update]
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [get, list, watch, create, patch, delete]
  # For servers, workers and archivers.
  - apiGroups: [apps]
    resources: [deployments]
    verbs: [get, list, create, update, patch, delete]
  # To read the template of a running pod, for Jobs and for hibernation during a rollout.
  - apiGroups: [apps]
    resources: [controllerrevisions, replicasets]
    verbs: [get]
  # Backups, retention and restores run as Jobs.
  - apiGroups: [batch]
    resources: [jobs]
    verbs: [get, create, delete]
  # The operator never deletes a ServiceAccount, Service or Certificate, and only the Secrets of users. With
  # OwnerReferencesPermissionEnforcement, it needs the delete verb to adopt those of an earlier cluster.
  - apiGroups: [""]
    resources: [serviceaccounts, services]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, create, patch, delete]
  # Pods are created only as dry runs.
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, watch, create, patch, delete]
  # To report the progress of a restore Job.
  - apiGroups: [""]
    resources: [pods/log]
    verbs: [get]
  # The operator creates a PVC only to restore a backup. It deletes only PVCs of nodes that have left their cluster,
  # unbound ones whose size was reverted, and those of an unfinished restore.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list, create, patch, delete]
  # For clusters whose spec.tls.issuer is CertManager.
  - apiGroups: [cert-manager.io]
    resources: [certificates]
    verbs: [get, create, patch, delete]
  # To report why a pod, volume or load balancer is stuck, and to check that a replacement pod fits.
  - apiGroups: [""]
    resources: [events, resourcequotas]
    verbs: [list]
  - apiGroups: [events.k8s.io]
    resources: [events]
    verbs: [create, patch]
  {{- if $everywhere }}
  # To read a Kubernetes node's zone and region, and to confirm that it is down before a forced failover.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get]
  # To compare a tenant's labels with spec.tenants.
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [get]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $scope }}RoleBinding
metadata:
  name: {{ $scopedName }}
  {{- with .Values.watchNamespace }}
  namespace: {{ . | quote }}
  {{- end }}
  labels: {{- include "pliant-operator.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: {{ $scope }}Role
  name: {{ $scopedName }}
subjects:
  - kind: ServiceAccount
    name: {{ $name }}
    namespace: {{ .Release.Namespace }}
---
# Access to the Lease used for leader election among operator replicas.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-leadership
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pliant-operator.labels" . | nindent 4 }}
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [{{ $name }}]
    verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-leadership
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pliant-operator.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}-leadership
subjects:
  - kind: ServiceAccount
    name: {{ $name }}
    namespace: {{ .Release.Namespace }}
