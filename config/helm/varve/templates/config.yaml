{{- /* On Linux, a socket on [::] also accepts IPv4, even if the pod has no IPv6 address. */ -}}
{{- $any := ternary "[::]" "0.0.0.0" .Values.ipv6 -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "varve.labels" . | nindent 4 }}
data:
  values.toml: {{ .Values.config | quote }}
  varve.toml: |
    # The root of the volume belongs to root, and may contain lost+found.
    data_dir = "/var/lib/varve/data"
    cluster.service = "{{ include "varve.headless" . }}"
    cluster.service_voters = {{ .Values.voters }}
    listeners.kafka.bind = "{{ $any }}:9092"
    listeners.internal.bind = "{{ $any }}:9192"
    http.bind = "{{ $any }}:9644"
    http.hosts = ["{{ include "varve.bootstrap" . }}"]
    {{- if (.Values.mirror).sourcesSecret }}
    mirror.sources_dir = "/run/secrets/sources"
    {{- end }}
    {{- if .Values.security.enabled }}
    security.admin_password_file = "/run/secrets/admin/password"
    listeners.kafka.auth = ["password"]
    {{- range list "listeners.kafka" "http" }}
    {{ . }}.tls.cert = "/run/secrets/tls/tls.crt"
    {{ . }}.tls.key = "/run/secrets/tls/tls.key"
    {{- end }}
    listeners.internal.tls.cert = "/run/secrets/internal/tls.crt"
    listeners.internal.tls.key = "/run/secrets/internal/tls.key"
    listeners.internal.tls.ca = "/run/secrets/internal/ca.crt"
    listeners.internal.tls.peer_name = "{{ .Release.Name }}-{id}.{{ include "varve.headless" . }}"
    {{- else }}
    security.allow_insecure_kafka = true
    security.allow_insecure_internal = true
    security.allow_insecure_http = true
    {{- end }}
    {{- if .Values.outside.domain }}
    {{- if not .Values.security.enabled }}{{ fail "outside.domain needs security.enabled" }}{{ end }}
    listeners.outside.bind = "{{ $any }}:9094"
    listeners.outside.auth = ["password"]
    listeners.outside.tls.cert = "/run/secrets/outside/tls.crt"
    listeners.outside.tls.key = "/run/secrets/outside/tls.key"
    {{- end }}
