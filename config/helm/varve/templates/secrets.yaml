{{- /* An upgrade keeps these Secrets. So does an uninstallation, because it also keeps the volumes. */}}
{{- if and .Values.security.enabled (not .Values.security.tlsSecret) }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ include "varve.tlsSecret" . }}
  labels: {{- include "varve.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  {{- with lookup "v1" "Secret" .Release.Namespace (include "varve.tlsSecret" .) }}
  {{- toYaml .data | nindent 2 }}
  {{- else }}
  {{- $ca := genCA "varve CA" 3650 }}
  {{- $names := list (include "varve.bootstrap" .) (print "*." (include "varve.headless" .)) "localhost" }}
  {{- $broker := genSignedCert "varve broker" nil $names 3650 $ca }}
  ca.crt: {{ b64enc $ca.Cert }}
  tls.crt: {{ b64enc $broker.Cert }}
  tls.key: {{ b64enc $broker.Key }}
  {{- end }}
{{- end }}
{{- if and .Values.security.enabled (not .Values.security.adminSecret) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "varve.adminSecret" . }}
  labels: {{- include "varve.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  {{- with lookup "v1" "Secret" .Release.Namespace (include "varve.adminSecret" .) }}
  {{- toYaml .data | nindent 2 }}
  {{- else }}
  password: {{ randAlphaNum 32 | b64enc }}
  {{- end }}
{{- end }}
