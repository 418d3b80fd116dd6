{{- /* The parentheses tolerate a missing key: `helm upgrade --reuse-values` does not apply the defaults of a newer chart. */}}
{{- if (.Values.prometheusRule).enabled }}
{{- $values := .Values.prometheusRule }}
{{- $name := include "pliant-operator.name" . }}
{{- /* The Prometheus Operator names a PodMonitor's job NAMESPACE/NAME. Selecting by job keeps releases apart. */}}
{{- $operatorJob := printf "%s/%s" .Release.Namespace $name }}
{{- $text := .Files.Get "files/alerts.yaml" }}
{{- $text = replace "${operatorJob}" $operatorJob $text }}
{{- $text = replace "${podJob}" (printf "%s-clusters" $operatorJob) $text }}
{{- $text = replace "${cluster}" "cluster {{ $labels.cluster_namespace }}/{{ $labels.cluster_name }}" $text }}
{{- range $key, $value := $values.thresholds }}
{{- $text = replace (printf "${%s}" $key) (toJson $value) $text }}
{{- end }}
{{- $notHibernated := printf "unless on (cluster_namespace, cluster_name) pliant_operator_cluster_hibernated{job=%q} == 1" $operatorJob }}
{{- $disabled := $values.disabledAlerts | default list }}
{{- $unknown := $disabled }}
{{- $groups := list }}
{{- range $group := (fromYaml $text).groups }}
  {{- $rules := list }}
  {{- range $rule := $group.rules }}
    {{- $namespace := $.Release.Namespace }}
    {{- if eq $group.name "pliantdb-clusters" }}
      {{- $namespace = "{{ $labels.cluster_namespace }}" }}
      {{- $_ := set $rule "expr" (printf "(\n%s\n)\n%s" (trim $rule.expr | indent 2) $notHibernated) }}
    {{- end }}
    {{- $_ := merge $rule.labels (dict "namespace" $namespace) ($values.alertLabels | default dict) }}
    {{- $_ := set $rule.annotations "runbook_url" (printf "%s/%s" (trimSuffix "/" $values.runbookUrl) $rule.annotations.runbook_url) }}
    {{- $unknown = without $unknown $rule.alert }}
    {{- if not (has $rule.alert $disabled) }}
      {{- $rules = append $rules $rule }}
    {{- end }}
  {{- end }}
  {{- if $rules }}
    {{- $groups = append $groups (dict "name" $group.name "rules" $rules) }}
  {{- end }}
{{- end }}
{{- with $unknown }}
{{- fail (printf "prometheusRule.disabledAlerts names unknown alerts: %s. Use the names in the chart's files/alerts.yaml" (join ", " .)) }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pliant-operator.labelsWith" (list . $values.labels) | nindent 4 }}
spec:
  groups: {{- toYaml $groups | nindent 4 }}
{{- end }}
