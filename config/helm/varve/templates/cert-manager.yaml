{{- define "varve.certManagerObject" }}
---
apiVersion: cert-manager.io/v1
kind: {{ .kind }}
metadata:
  name: {{ .name }}
  labels: {{- include "varve.labels" .root | nindent 4 }}
{{- end }}

{{- if .Values.certManager.enabled }}
{{- range include "varve.certificates" . | fromYamlArray }}
{{- with .ca }}
{{- /* cert-manager would issue a CA of the chart again. Clients would then have an outdated copy. */}}
{{- if not (lookup "v1" "Secret" $.Release.Namespace .secret | dig "metadata" "annotations" "helm.sh/hook" "") }}
{{- include "varve.certManagerObject" (dict "root" $ "kind" "Issuer" "name" (print .secret "-self-signed")) }}
spec:
  selfSigned: {}
{{- include "varve.certManagerObject" (dict "root" $ "kind" "Certificate" "name" .secret) }}
spec:
  secretName: {{ .secret }}
  isCA: true
  commonName: {{ .name }}
  duration: {{ include "varve.caDays" $ | mul 24 }}h
  # With a new key, brokers and clients would stop trusting the certificates.
  privateKey: {rotationPolicy: Never}
  issuerRef: {name: {{ .secret }}-self-signed}
{{- end }}
{{- include "varve.certManagerObject" (dict "root" $ "kind" "Issuer" "name" .secret) }}
spec:
  ca: {secretName: {{ .secret }}}
{{- end }}
{{- include "varve.certManagerObject" (dict "root" $ "kind" "Certificate" "name" .secret) }}
spec:
  secretName: {{ .secret }}
  dnsNames: {{ toJson .names }}
  usages: {{ toJson .usages }}
  duration: {{ mul $.Values.certManager.certificateDays 24 }}h
  privateKey: {rotationPolicy: Always}
  issuerRef: {{ .issuerRef | default (dict "name" (.ca).secret) | toJson }}
{{- end }}
{{- end }}
