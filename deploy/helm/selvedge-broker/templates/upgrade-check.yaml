{{- /*
A rolling update of a `Parallel` StatefulSet deletes the last pod even while an earlier one is down, and ignores the disruption budget.
This hook fails before anything changes. The value is missing after `--reuse-values` from a chart that lacked it.
*/ -}}
{{- if ne (toString .Values.upgradeCheck) "false" -}}
{{- $check := list . "upgrade-check" -}}
{{- $name := printf "%s-check" (include "selvedge.name" .) -}}
{{- $hook := dict "helm.sh/hook" "pre-upgrade,pre-rollback" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" -}}
{{- $metadata := merge (dict "name" $name "annotations" $hook) (include "selvedge.metadata" $check | fromYaml) -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- toYaml $metadata | nindent 2 }}
---
{{ include "selvedge.role" (list (toYaml $metadata) (dict "resources" (list "pods") "verbs" (list "list"))) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- merge (dict "annotations" (dict "helm.sh/hook-weight" "1" "helm.sh/hook-output-log-policy" "hook-failed")) $metadata | toYaml | nindent 2 }}
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 280
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      {{- /* A service mesh's sidecar would keep the Job from finishing. */}}
      {{- $unmeshed := dict "labels" (dict "sidecar.istio.io/inject" "false") "annotations" (dict "linkerd.io/inject" "disabled") }}
      {{- merge $unmeshed (include "selvedge.podMetadata" (append $check "") | fromYaml) | toYaml | nindent 6 }}
    spec:
      serviceAccountName: {{ quote $name }}
      restartPolicy: Never
      {{- include "selvedge.podSettings" . | nindent 6 }}
      containers:
        - name: check
          {{- include "selvedge.container" . | nindent 10 }}
          args: [kubernetes, check-upgrade, {{ include "selvedge.name" . | quote }}]
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {cpu: 500m, memory: 256Mi}
{{- end }}
