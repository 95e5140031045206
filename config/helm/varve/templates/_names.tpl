{{- define "varve.labels" -}}
app.kubernetes.io/name: varve
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{/* The DNS name of the Service for the first connection of a client. */}}
{{- define "varve.bootstrap" -}}
{{ .Release.Name }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The DNS name of the headless Service. Each pod has a name below it. */}}
{{- define "varve.headless" -}}
{{ .Release.Name }}-brokers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "varve.tlsSecret" -}}
{{ .Values.security.tlsSecret | default (print .Release.Name "-tls") }}
{{- end }}

{{- define "varve.adminSecret" -}}
{{ .Values.security.adminSecret | default (print .Release.Name "-admin") }}
{{- end }}
