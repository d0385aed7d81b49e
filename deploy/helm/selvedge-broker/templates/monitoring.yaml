{{- $broker := list . "broker" -}}
{{- if .Values.monitoring.podMonitor }}
---
{{ include "selvedge.podMonitor" (append $broker "selvedge") }}
{{- end }}
{{- if .Values.monitoring.rules }}
{{- $rules := .Files.Get "files/alerts.yaml" | fromYaml }}
{{- with .Values.monitoring.docsUrl }}
  {{- $docs := trimSuffix "/" . }}
  {{- range $rules.groups }}
    {{- range .rules }}{{ $_ := set .annotations "runbook_url" (printf "%s/%s" $docs .annotations.runbook) }}{{ end }}
  {{- end }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "selvedge.metadata" $broker | nindent 2 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  {{- toYaml $rules | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "selvedge.name" . }}-dashboard
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "selvedge.labels" $broker | nindent 4 }}
    {{- with .Values.monitoring.dashboardLabels }}{{ toYaml . | nindent 4 }}{{ end }}
data:
  selvedge.json: |
    {{- .Files.Get "files/dashboard.json" | trim | nindent 4 }}
{{- end }}
