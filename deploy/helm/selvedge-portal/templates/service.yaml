{{- $portal := list . "portal" -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "selvedge.metadata" $portal | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- include "selvedge.serviceType" .Values.service | nindent 2 }}
  {{- if and .Values.config.acme (not .Values.config.acme.dns_hook) }}
  {{- /* A portal is ready only with a certificate, for which the CA must reach it. */}}
  publishNotReadyAddresses: true
  {{- end }}
  selector:
    {{- include "selvedge.selector" $portal | nindent 4 }}
  ports:
    - {name: https, port: {{ .Values.port }}, targetPort: https}
    {{- with .Values.config.listen_http }}
    - {name: http, port: 80, targetPort: {{ splitList ":" . | last }}}
    {{- end }}
