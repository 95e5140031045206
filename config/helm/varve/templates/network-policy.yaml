{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "varve.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "varve.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # All ports, because commands in a pod are clients of the other brokers.
    - from:
        - podSelector:
            matchLabels: {{- include "varve.selector" . | nindent 14 }}
    {{- /* An empty `from` would admit everybody. UDP is for QUIC. */}}
    {{- with .Values.networkPolicy.clients }}
    - from: {{ toJson . }}
      ports: [{port: 9092, protocol: TCP}, {port: 9092, protocol: UDP}]
    {{- end }}
    {{- with .Values.networkPolicy.http }}
    - from: {{ toJson . }}
      ports: [{port: 9644, protocol: TCP}]
    {{- end }}
    {{- if .Values.outside.domain }}
    # Some load balancers hide the addresses of clients, so they apply outside.sourceRanges themselves.
    - ports: [{port: 9094, protocol: TCP}]
    {{- end }}
{{- end }}
