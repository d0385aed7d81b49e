{{- if (.Values.phones).enabled -}}
{{- $portal := list . "portal" -}}
{{- $metadata := include "selvedge.metadata" $portal | fromYaml -}}
apiVersion: v1
kind: Service
metadata:
  {{- set $metadata "name" (printf "%s-phones" $metadata.name) | toYaml | nindent 2 }}
  {{- with .Values.phones.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- include "selvedge.serviceType" .Values.phones.service | nindent 2 }}
  selector:
    {{- include "selvedge.selector" $portal | nindent 4 }}
  ports:
    - {name: phones, port: {{ .Values.phones.port }}, targetPort: phones, protocol: UDP}
{{- end }}
