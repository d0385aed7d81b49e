{{- if .Values.publish.enabled -}}
{{- $_ := required "`publish.enabled` needs `domain`: the same as `publish.domain` of the JoinRule" .Values.domain -}}
{{- $controller := list . "controller" -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "selvedge.name" . }}-controller
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "selvedge.labels" $controller | nindent 4 }}
spec:
  {{- /* Two controllers with different namespaces would undo each other's work. */}}
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels:
      {{- include "selvedge.selector" $controller | nindent 6 }}
  template:
    metadata:
      {{- include "selvedge.podMetadata" (append $controller "") | nindent 6 }}
    spec:
      {{- include "selvedge.pod" . | nindent 6 }}
      {{- with .Values.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      automountServiceAccountToken: true
      containers:
        - name: controller
          {{- include "selvedge.container" . | nindent 10 }}
          args:
            - kubernetes
            - publish
            - --cluster={{ .Values.join.cluster }}
            {{- with .Values.join.pin }}
            - --pin={{ . }}
            {{- end }}
            - --rule={{ .Values.join.rule }}
            - --token-file=/var/run/secrets/selvedge/token
            - --health=0.0.0.0:8090
            {{- range .Values.publish.namespaces }}
            - --namespace={{ . }}
            {{- end }}
          {{- with .Values.env }}
          env:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - {name: health, containerPort: 8090}
          {{- include "selvedge.probes" . | nindent 10 }}
          resources:
            {{- toYaml .Values.publish.resources | nindent 12 }}
          volumeMounts:
            - {name: token, mountPath: /var/run/secrets/selvedge, readOnly: true}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        {{- include "selvedge.tokenVolume" . | nindent 8 }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- range .Values.publish.namespaces | default (list "") }}
---
{{ include "connector.permissions" (list $ .) }}
{{- end }}
{{- end }}
