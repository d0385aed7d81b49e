{{- $portal := list . "portal" -}}
{{ include "selvedge.serviceAccount" $portal }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "selvedge.metadata" $portal | nindent 2 }}
data:
  portal.toml: |
    {{- include "portal.toml" . | trim | nindent 4 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "selvedge.metadata" $portal | nindent 2 }}
spec:
  replicas: {{ .Values.replicas }}
  strategy:
    {{- /* A new pod cannot start first if it must have a node to itself and there is no spare one. */}}
    rollingUpdate: {maxSurge: 1, maxUnavailable: {{ eq .Values.spread.nodes "required" | ternary 1 0 }}}
  selector:
    matchLabels:
      {{- include "selvedge.selector" $portal | nindent 6 }}
  template:
    metadata:
      {{- include "selvedge.podMetadata" (append $portal (include "portal.toml" .)) | nindent 6 }}
    spec:
      {{- include "selvedge.pod" . | nindent 6 }}
      {{- include "selvedge.spread" $portal | nindent 6 }}
      {{- include "selvedge.gracePeriod" . | nindent 6 }}
      {{- if .Values.config.acme }}
      automountServiceAccountToken: true
      {{- end }}
      containers:
        - name: portal
          {{- include "selvedge.container" . | nindent 10 }}
          args: [portal, run, --config=/etc/selvedge/portal.toml]
          {{- with .Values.env }}
          env:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - {name: https, containerPort: 8443}
            - {name: health, containerPort: 8090}
            {{- if (.Values.phones).enabled }}
            - {name: phones, containerPort: 51820, protocol: UDP}
            {{- end }}
          {{- include "selvedge.probes" . | nindent 10 }}
          {{- include "selvedge.preStop" . | nindent 10 }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            {{- include "selvedge.joiningMounts" . | nindent 12 }}
            {{- range $n, $_ := .Values.tlsSecrets }}
            - {name: tls-{{ $n }}, mountPath: /etc/selvedge-tls/{{ $n }}, readOnly: true}
            {{- end }}
      volumes:
        {{- include "selvedge.joiningVolumes" . | nindent 8 }}
        {{- range $n, $secret := .Values.tlsSecrets }}
        - name: tls-{{ $n }}
          secret:
            secretName: {{ quote $secret }}
        {{- end }}
---
{{ include "selvedge.disruptionBudget" $portal }}
{{- if .Values.monitoring.podMonitor }}
---
{{ include "selvedge.podMonitor" (append $portal "selvedge-portal") }}
{{- end }}
