{{- $families := ternary "PreferDualStack" "SingleStack" .Values.ipv6 -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "varve.labels" . | nindent 4 }}
spec:
  ipFamilyPolicy: {{ $families }}
  selector: {{- include "varve.selector" . | nindent 4 }}
  ports:
    - {name: kafka, port: 9092}
    - {name: http, port: 9644}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-brokers
  labels: {{- include "varve.labelsWith" (list . (dict "app.kubernetes.io/component" "brokers")) | nindent 4 }}
spec:
  clusterIP: None
  ipFamilyPolicy: {{ $families }}
  # Brokers must find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {{- include "varve.selector" . | nindent 4 }}
  ports:
    - {name: kafka, port: 9092}
    - {name: internal, port: 9192}
    - {name: http, port: 9644}
{{- if .Values.outside.domain }}
{{- range until (int .Values.replicas) }}
{{- $pod := print $.Release.Name "-" . }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}-outside
  labels: {{- include "varve.labels" $ | nindent 4 }}
  annotations:
    external-dns.alpha.kubernetes.io/hostname: {{ $pod }}.{{ $.Values.outside.domain }}
    {{- with $.Values.outside.annotations }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  type: LoadBalancer
  ipFamilyPolicy: {{ $.Values.outside.ipFamilyPolicy }}
  # Keeps the addresses of clients, for ACLs and the audit log.
  externalTrafficPolicy: Local
  # A broker can lead partitions before it is ready.
  publishNotReadyAddresses: true
  {{- with $.Values.outside.sourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector:
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    - {name: outside, port: 9094}
{{- end }}
{{- end }}
