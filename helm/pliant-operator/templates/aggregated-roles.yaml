{{- if empty .Values.watchNamespace }}
# Extends the built-in roles view, edit and admin. None of them may write the status subresources.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "pliant-operator.clusterName" . }}-view
  labels:
    {{- include "pliant-operator.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-view: "true"
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [pliantdb.dev]
    resources: [pliantclusters, pliantdatabases, pliantusers, pliantroles, pliantbackups, pliantbackupschedules, pliantrebalances]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "pliant-operator.clusterName" . }}-edit
  labels:
    {{- include "pliant-operator.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [pliantdb.dev]
    resources: [pliantclusters, pliantdatabases, pliantusers, pliantroles, pliantbackups, pliantbackupschedules]
    verbs: [create, update, patch, delete, deletecollection]
  - apiGroups: [pliantdb.dev]
    resources: [pliantclusters/scale]
    verbs: [get, update, patch]
{{- end }}
