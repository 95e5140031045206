{{/* The variables that the chart sets. */}}
{{- define "varve.env" -}}
- name: VARVE_NODE__POD_NAME
  valueFrom:
    fieldRef: {fieldPath: metadata.name}
# Empty unless Kubernetes copies this label from the node.
- name: VARVE_RACK
  valueFrom:
    fieldRef:
      fieldPath: metadata.labels['topology.kubernetes.io/zone']
- name: VARVE_LISTENERS__KAFKA__ADVERTISED
  value: $(VARVE_NODE__POD_NAME).{{ include "varve.headless" . }}:9092
{{- with .Values.outside.domain }}
- name: VARVE_LISTENERS__OUTSIDE__ADVERTISED
  value: $(VARVE_NODE__POD_NAME).{{ . }}:9094
{{- end }}
{{- if .Values.security.enabled }}
# For commands in `kubectl exec`.
- {name: VARVE_BROKERS, value: "tls://$(VARVE_LISTENERS__KAFKA__ADVERTISED)"}
- {name: VARVE_CA, value: /run/secrets/tls/ca.crt}
- {name: VARVE_USER, value: admin}
- {name: VARVE_PASSWORD_FILE, value: /run/secrets/admin/password}
{{- end }}
{{- end }}
