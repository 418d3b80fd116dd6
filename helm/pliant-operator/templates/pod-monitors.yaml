{{- if (.Values.podMonitor).enabled }}
{{- $values := .Values.podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "pliant-operator.name" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pliant-operator.labelsWith" (list . $values.labels) | nindent 4 }}
spec:
  namespaceSelector:
    matchNames: [{{ .Release.Namespace | quote }}]
  selector:
    matchLabels: {{- include "pliant-operator.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      {{- with $values.interval }}
      interval: {{ . }}
      {{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "pliant-operator.name" . }}-clusters
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pliant-operator.labelsWith" (list . $values.labels) | nindent 4 }}
spec:
  namespaceSelector:
    {{- with .Values.watchNamespace }}
    matchNames: [{{ . | quote }}]
    {{- else }}
    any: true
    {{- end }}
  selector: {{- include "pliant-operator.databasePods" . | nindent 4 }}
  podMetricsEndpoints:
    # Pods have this port only if their PliantCluster sets spec.metrics.enabled.
    - port: metrics
      {{- with $values.interval }}
      interval: {{ . }}
      {{- end }}
      # The operator's metrics identify a cluster by the same two labels.
      relabelings:
        - {action: replace, sourceLabels: [__meta_kubernetes_namespace], targetLabel: cluster_namespace}
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_instance], targetLabel: cluster_name}
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component], targetLabel: component}
{{- end }}
