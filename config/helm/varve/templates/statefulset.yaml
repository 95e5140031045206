{{- if lt (int .Values.replicas) (int .Values.voters) }}
{{- fail "replicas is below voters, so the cluster could not start; for a single broker, set voters=1" }}
{{- end }}
{{- $scheme := ternary "HTTPS" "HTTP" .Values.security.enabled }}
{{- $secrets := dict }}
{{- range .Values.extraSecrets }}{{ $_ := set $secrets . . }}{{ end }}
{{- if .Values.security.enabled }}
{{- $_ := set $secrets "tls" (include "varve.tlsSecret" .) }}
{{- $_ := set $secrets "admin" (include "varve.adminSecret" .) }}
{{- if .Values.outside.domain }}
{{- $secret := .Values.outside.tlsSecret | default .Values.security.tlsSecret }}
{{- $_ := set $secrets "outside" (required "outside.domain needs outside.tlsSecret" $secret) }}
{{- end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "varve.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Release.Name }}-brokers
  # No broker is ready without the others. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "varve.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "varve.labels" . | nindent 8 }}
      annotations:
        checksum/config: {{ include (print .Template.BasePath "/config.yaml") . | sha256sum }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      {{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
      {{- with get $.Values $key }}
      {{ $key }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      {{- if .Values.oneBrokerPerNode }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "varve.labels" . | nindent 18 }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" .Values.requireZones }}
          labelSelector:
            matchLabels: {{- include "varve.labels" . | nindent 14 }}
      containers:
        - name: varve
          image: {{ required "set image to the varve image in your registry" .Values.image | quote }}
          args: [broker, -c, /etc/varve/varve.toml]
          env:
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
          ports:
            - {name: kafka, containerPort: 9092}
            - {name: internal, containerPort: 9192}
            - {name: http, containerPort: 9644}
          # A start waits for a majority of the voters, and recovers all logs. It may take six hours.
          startupProbe:
            httpGet: {path: /startupz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 10800
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
          livenessProbe:
            httpGet: {path: /livez, port: http, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/varve}
            - {name: config, mountPath: /etc/varve, readOnly: true}
            {{- range $name, $_ := $secrets }}
            - {name: secret-{{ $name | replace "." "-" }}, mountPath: /run/secrets/{{ $name }}, readOnly: true}
            {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ .Release.Name }}
            items:
              - {key: varve.toml, path: varve.toml}
              - {key: values.toml, path: conf.d/values.toml}
        {{- range $name, $secret := $secrets }}
        - name: secret-{{ $name | replace "." "-" }}
          secret: {secretName: {{ $secret }}, defaultMode: 0440}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
