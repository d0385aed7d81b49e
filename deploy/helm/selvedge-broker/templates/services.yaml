{{- $broker := list . "broker" -}}
{{- /* A StatefulSet must name a headless Service. */ -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "selvedge.name" . }}-pods
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "selvedge.labels" $broker | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "selvedge.selector" $broker | nindent 4 }}
  ports:
    - {name: health, port: 9443}
---
{{- /* Tells a deleted pod which others are ready. */}}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "selvedge.name" . }}-ready
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "selvedge.labels" $broker | nindent 4 }}
spec:
  clusterIP: None
  selector:
    {{- include "selvedge.selector" $broker | nindent 4 }}
  ports:
    - {name: tls, port: 8443}
{{- if has "web" .Values.roles }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "selvedge.metadata" $broker | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- include "selvedge.serviceType" .Values.service | nindent 2 }}
  selector:
    {{- include "selvedge.selector" $broker | nindent 4 }}
  ports:
    - {name: tls, port: {{ .Values.port }}, targetPort: tls}
{{- end }}
{{- range $n := until (int .Values.replicas) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "selvedge.name" $ }}-{{ $n }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "selvedge.labels" $broker | nindent 4 }}
  {{- with $.Values.brokerServices.annotations }}
  annotations:
    {{- range $key, $value := . }}
    {{ quote $key }}: {{ replace "{n}" (toString $n) $value | quote }}
    {{- end }}
  {{- end }}
spec:
  {{- include "selvedge.serviceType" $.Values.brokerServices | nindent 2 }}
  {{- /* A broker becomes ready by talking to the others, and still carries sessions while it drains. */}}
  publishNotReadyAddresses: true
  selector:
    {{- include "selvedge.selector" $broker | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ include "selvedge.name" $ }}-{{ $n }}
  ports:
    - {name: tls, port: {{ $.Values.port }}, targetPort: tls}
{{- end }}
