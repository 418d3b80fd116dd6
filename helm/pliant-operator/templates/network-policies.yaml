{{- if (.Values.networkPolicy).enabled }}
{{- $values := .Values.networkPolicy }}
{{- /* A rule with an empty `from` admits everyone, so a rule without peers is omitted. */}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "pliant-operator.name" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pliant-operator.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "pliant-operator.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  {{- with $values.scrapers }}
  ingress:
    - ports:
        - {protocol: TCP, port: 8080}
      from: {{- toYaml . | nindent 8 }}
  {{- end }}
{{- range $values.namespaces }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "pliant-operator.clusterName" $ }}-clusters
  namespace: {{ . | quote }}
  labels: {{- include "pliant-operator.labels" $ | nindent 4 }}
spec:
  podSelector: {{- include "pliant-operator.databasePods" $ | nindent 4 }}
  policyTypes: [Ingress]
  ingress:
    # Replication, the admin API and the status of an archiver: the PliantDB pods of this namespace, and the operator.
    - ports:
        - {protocol: UDP, port: 6482}
        - {protocol: TCP, port: 6483}
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: pliantdb
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: {{ $.Release.Namespace | quote }}
          podSelector:
            matchLabels: {{- include "pliant-operator.selector" $ | nindent 14 }}
    {{- with $values.clients }}
    - ports:
        - {protocol: TCP, port: 6480}
        - {protocol: UDP, port: 6481}
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
    {{- with $values.scrapers }}
    - ports:
        - {protocol: TCP, port: 6484}
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
{{- end }}
