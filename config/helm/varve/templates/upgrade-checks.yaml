{{- /* Rejects upgrades that would replace a CA or a password that is in use. It renders no object. */}}
{{- $namespace := .Release.Namespace }}
{{- $running := dict }}
{{- $set := lookup "apps/v1" "StatefulSet" $namespace .Release.Name }}
{{- $isRunning := dig "status" "readyReplicas" 0 $set }}
{{- if $isRunning }}
{{- range $set.spec.template.spec.volumes }}{{ $_ := set $running .name (dig "secret" "secretName" "" .) }}{{ end }}
{{- end }}
{{- $stop := printf "stop all brokers first: kubectl -n %s delete statefulset %s --cascade=foreground" $namespace .Release.Name }}

{{- /* In a rolling restart, old and new brokers must trust each other. */}}
{{- $before := get $running "secret-internal" }}
{{- $after := ternary (include "varve.internalTlsSecret" .) "" .Values.security.enabled }}
{{- if and $isRunning (ne $before $after) }}
{{- if not (and $before $after) }}
{{- fail (print "a rolling restart cannot change security.enabled; " $stop) }}
{{- end }}
{{- $trusted := lookup "v1" "Secret" $namespace $before | dig "data" "ca.crt" "" }}
{{- if or (not $trusted) (ne $trusted (lookup "v1" "Secret" $namespace $after | dig "data" "ca.crt" "")) }}
{{- fail (printf "the brokers use the Secret %s between them, and %s does not have the same ca.crt; set security.internalTlsSecret=%s, or %s" $before $after $before $stop) }}
{{- end }}
{{- end }}

{{- range include "varve.certificates" . | fromYamlArray }}
{{- if and .ca (not (lookup "v1" "Secret" $namespace .ca.secret)) }}
{{- if lookup "v1" "Secret" $namespace .secret }}
{{- fail (printf "the Secret %s with the CA of %s is missing; restore it, or set %s=%s to keep the certificate, or delete %s to get a new CA" .ca.secret .secret .value .secret .secret) }}
{{- else if eq .secret $before }}
{{- fail (printf "the Secret %s is missing, and the brokers would not trust a new CA; restore it, or %s" .ca.secret $stop) }}
{{- end }}
{{- end }}
{{- end }}

{{- $admin := include "varve.adminSecret" . }}
{{- if and $before (not (lookup "v1" "Secret" $namespace $admin)) }}
{{- fail (printf "the Secret %s is missing, and the cluster would not accept a new password; create it with the `password` of admin" $admin) }}
{{- end }}
