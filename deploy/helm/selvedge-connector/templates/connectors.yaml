{{- $connector := list . "connector" -}}
{{ include "selvedge.serviceAccount" $connector }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "selvedge.metadata" $connector | nindent 2 }}
data:
  connector.toml: |
    {{- include "connector.toml" . | trim | nindent 4 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "selvedge.metadata" $connector | nindent 2 }}
spec:
  replicas: {{ .Values.replicas }}
  strategy:
    {{- /* A new pod cannot start first if it must have a node to itself and there is no spare one. */}}
    rollingUpdate: {maxSurge: 1, maxUnavailable: {{ eq .Values.spread.nodes "required" | ternary 1 0 }}}
  selector:
    matchLabels:
      {{- include "selvedge.selector" $connector | nindent 6 }}
  template:
    metadata:
      {{- include "selvedge.podMetadata" (append $connector (include "connector.toml" .)) | nindent 6 }}
    spec:
      {{- include "selvedge.pod" . | nindent 6 }}
      {{- include "selvedge.spread" $connector | nindent 6 }}
      {{- include "selvedge.gracePeriod" . | nindent 6 }}
      containers:
        - name: connector
          {{- include "selvedge.container" . | nindent 10 }}
          args: [connector, run, --config=/etc/selvedge/connector.toml]
          {{- with .Values.env }}
          env:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - {name: health, containerPort: 8090}
          {{- include "selvedge.probes" . | nindent 10 }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            {{- include "selvedge.joiningMounts" . | nindent 12 }}
      volumes:
        {{- include "selvedge.joiningVolumes" . | nindent 8 }}
---
{{ include "selvedge.disruptionBudget" $connector }}
{{- if .Values.monitoring.podMonitor }}
---
{{ include "selvedge.podMonitor" (append $connector "selvedge-connector") }}
{{- end }}
