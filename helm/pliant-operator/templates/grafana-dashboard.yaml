{{- if (.Values.grafanaDashboard).enabled }}
{{- $values := .Values.grafanaDashboard }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "pliant-operator.name" . }}-grafana
  namespace: {{ $values.namespace | default .Release.Namespace | quote }}
  labels: {{- include "pliant-operator.labelsWith" (list . $values.labels) | nindent 4 }}
  {{- with $values.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
data:
  pliantdb.json: | {{- .Files.Get "files/grafana-dashboard.json" | trim | nindent 4 }}
{{- end }}
