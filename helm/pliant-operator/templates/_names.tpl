{{/* The name of the operator's objects: the release name, plus the chart name unless the release name contains it. */}}
{{- define "pliant-operator.name" -}}
{{- if contains .Chart.Name .Release.Name -}}
{{- .Release.Name | trunc 53 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name .Chart.Name | trunc 53 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}

{{/* The name of cluster-scoped objects. It includes the namespace, so that releases with the same name do not collide. */}}
{{- define "pliant-operator.clusterName" -}}
{{- printf "%s-%s" (include "pliant-operator.name" .) .Release.Namespace -}}
{{- end -}}

{{- define "pliant-operator.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name }}
app.kubernetes.io/component: operator
{{- end -}}

{{- define "pliant-operator.labels" -}}
{{ include "pliant-operator.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimAll "-_." }}
{{- end -}}

{{/* Takes the root context and additional labels. These take precedence, so that any selector can be satisfied. */}}
{{- define "pliant-operator.labelsWith" -}}
{{- merge (dict) (index . 1 | default dict) (include "pliant-operator.labels" (first .) | fromYaml) | toYaml -}}
{{- end -}}

{{/* Selects the nodes, servers, workers and archivers of all clusters, but not the pods of their Jobs. */}}
{{- define "pliant-operator.databasePods" -}}
matchLabels:
  app.kubernetes.io/name: pliantdb
matchExpressions:
  - {key: app.kubernetes.io/component, operator: In, values: [node, server, worker, archiver]}
{{- end -}}
