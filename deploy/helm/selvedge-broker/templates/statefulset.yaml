{{- include "broker.check" . -}}
{{- $broker := list . "broker" -}}
{{- /* The value is missing after `--reuse-values` from a chart that lacked it. */ -}}
{{- $wait := hasKey .Values "quorumWaitSeconds" | ternary .Values.quorumWaitSeconds 3600 | int -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "selvedge.metadata" $broker | nindent 2 }}
data:
  broker.toml: |
    {{- include "broker.toml" . | trim | nindent 4 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "selvedge.metadata" $broker | nindent 2 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ include "selvedge.name" . }}-pods
  {{- /* A broker is ready only with a quorum, so after an outage none may wait for another. upgrade-check.yaml and `preStop` guard updates. */}}
  podManagementPolicy: Parallel
  {{- /* Connectors and clients attach to a restarted broker before the next one stops. */}}
  minReadySeconds: 10
  selector:
    matchLabels:
      {{- include "selvedge.selector" $broker | nindent 6 }}
  template:
    metadata:
      {{- include "selvedge.podMetadata" (append $broker (include "broker.toml" .)) | nindent 6 }}
    spec:
      {{- include "selvedge.pod" . | nindent 6 }}
      {{- include "selvedge.spread" $broker | nindent 6 }}
      terminationGracePeriodSeconds: {{ add (include "selvedge.gracePeriod" . | fromYaml).terminationGracePeriodSeconds $wait }}
      initContainers:
        - name: form
          {{- include "selvedge.container" . | nindent 10 }}
          args:
            - kubernetes
            - form
            - --config=/etc/selvedge/broker.toml
            - --secret={{ include "broker.secret" . }}
            - --roles={{ join "," .Values.roles }}
            {{- if .Values.cluster.create }}
            - --create
            - --trust-domain={{ .Values.cluster.trustDomain }}
            - --endpoint=https://{{ include "broker.service" . }}
            {{- /* Also finds brokers that are not ready, as after the loss of the quorum. */}}
            - --endpoint=https://{{ include "selvedge.name" . }}-pods.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:8443
            {{- with .Values.publicUrl }}
            - --endpoint={{ . }}
            {{- end }}
            {{- end }}
            {{- range .Values.cluster.endpoints }}
            - --endpoint={{ . }}
            {{- end }}
          env:
            {{- include "broker.env" . | nindent 12 }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: kubernetes-api, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
            {{- include "broker.mounts" . | nindent 12 }}
      containers:
        - name: broker
          {{- include "selvedge.container" . | nindent 10 }}
          args: [broker]
          env:
            {{- include "broker.env" . | nindent 12 }}
          ports:
            - {name: tls, containerPort: 8443}
            - {name: health, containerPort: 9443}
          {{- /* A broker that hangs is restarted without the wait. */}}
          {{- $grace := include "selvedge.gracePeriod" . | fromYaml }}
          {{- merge (include "selvedge.probes" . | fromYaml) (dict "startupProbe" $grace "livenessProbe" $grace) | toYaml | nindent 10 }}
          {{- if $wait }}
          lifecycle:
            preStop:
              exec:
                command: [/usr/bin/selvedge, kubernetes, wait-to-stop, --domain={{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}, --timeout-s={{ $wait }}]
          {{- else }}
          {{- include "selvedge.preStop" . | nindent 10 }}
          {{- end }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            {{- include "broker.mounts" . | nindent 12 }}
      volumes:
        - name: config
          configMap:
            name: {{ include "selvedge.name" . | quote }}
        {{- /* Only for the init container: it can read the owner's token. */}}
        - name: kubernetes-api
          projected:
            sources:
              - serviceAccountToken: {path: token, expirationSeconds: 600}
              - configMap:
                  name: kube-root-ca.crt
                  items: [{key: ca.crt, path: ca.crt}]
              - downwardAPI:
                  items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]
        {{- with .Values.tlsSecret }}
        - name: tls
          secret:
            secretName: {{ quote . }}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
---
{{ include "selvedge.disruptionBudget" $broker }}
