{{- if .Values.monitoring.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "varve.labelsWith" (list . .Values.monitoring.labels) | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "varve.selector" . | nindent 6 }}
      app.kubernetes.io/component: brokers
  endpoints:
    - port: http
      interval: 15s
      {{- if .Values.security.enabled }}
      {{- $login := required "monitoring.enabled needs monitoring.loginSecret" .Values.monitoring.loginSecret }}
      scheme: https
      tlsConfig:
        serverName: {{ include "varve.bootstrap" . }}
        ca:
          secret: {name: {{ include "varve.tlsSecret" . }}, key: ca.crt}
      basicAuth:
        username: {name: {{ $login }}, key: username}
        password: {name: {{ $login }}, key: password}
      {{- end }}
      # The rules and the dashboards use these labels. The address of a pod changes, but its name does not.
      relabelings:
        - {action: replace, targetLabel: job, replacement: varve}
        - {action: replace, targetLabel: cluster, replacement: {{ .Release.Namespace }}/{{ .Release.Name }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- if .Values.monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "varve.labelsWith" (list . .Values.monitoring.labels) | nindent 4 }}
spec: {{- .Files.Get "alerts.yml" | nindent 2 }}
{{- end }}
{{- end }}
