{{- include "pliant-operator.checkImages" . -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "pliant-operator.name" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pliant-operator.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  selector:
    matchLabels: {{- include "pliant-operator.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "pliant-operator.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "pliant-operator.name" . }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- /* `helm upgrade --reuse-values` does not apply the defaults of a newer chart. */}}
      securityContext: {{- toYaml (.Values.podSecurityContext | default (dict "runAsNonRoot" true "seccompProfile" (dict "type" "RuntimeDefault"))) | nindent 8 }}
      containers:
        - name: operator
          image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          env:
            - name: PLIANT_OPERATOR_IDENTITY
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: PLIANT_OPERATOR_LEASE
              value: {{ include "pliant-operator.name" . | quote }}
            - name: PLIANT_OPERATOR_LISTEN
              value: "[::]:8080"
            {{- with .Values.watchNamespace }}
            - name: PLIANT_OPERATOR_NAMESPACE
              value: {{ . | quote }}
            {{- end }}
            - name: PLIANT_OPERATOR_NODE_IMAGE
              value: {{ .Values.node.image | quote }}
            - name: PLIANT_OPERATOR_NODE_VERSION
              value: {{ .Values.node.version | default .Chart.AppVersion | quote }}
            - name: PLIANT_OPERATOR_CLUSTER_DOMAIN
              value: {{ .Values.clusterDomain | quote }}
            - name: PLIANT_OPERATOR_LOG_FORMAT
              value: {{ .Values.log.format | quote }}
            - name: PLIANT_OPERATOR_LOG_LEVEL
              value: {{ .Values.log.level | quote }}
          ports:
            - name: http
              containerPort: 8080
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
