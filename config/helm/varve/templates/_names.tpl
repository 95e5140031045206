{{/* Kubernetes does not let an upgrade change these labels. */}}
{{- define "varve.selector" -}}
app.kubernetes.io/name: varve
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "varve.labels" -}}
{{ include "varve.labelsWith" (list . dict) }}
{{- end }}

{{/* Takes a list of the context and further labels. */}}
{{- define "varve.labelsWith" -}}
{{ merge (include "varve.selector" (first .) | fromYaml) (last . | default dict) ((first .).Values.labels | default dict) | toYaml }}
{{- end }}

{{- define "varve.serviceAccount" -}}
{{ .Values.serviceAccount.name | default (ternary .Release.Name "default" .Values.serviceAccount.create) }}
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

{{- define "varve.internalTlsSecret" -}}
{{ .Values.security.internalTlsSecret | default (print .Release.Name "-internal-tls") }}
{{- end }}

{{- define "varve.outsideTlsSecret" -}}
{{- $default := empty .Values.certManager.outsideIssuerRef | ternary .Values.security.tlsSecret (print .Release.Name "-outside-tls") }}
{{- .Values.outside.tlsSecret | default $default | required "outside.domain needs outside.tlsSecret or certManager.outsideIssuerRef" }}
{{- end }}

{{- define "varve.adminSecret" -}}
{{ .Values.security.adminSecret | default (print .Release.Name "-admin") }}
{{- end }}
