{{- $broker := list . "broker" -}}
{{- if .Values.cluster.create -}}
{{- /* The first broker fills it in. It outlives the release, as the volumes do. */ -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "broker.secret" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "selvedge.labels" $broker | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
type: Opaque
---
{{ end -}}
{{ include "selvedge.serviceAccount" $broker }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "selvedge.metadata" $broker | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ include "broker.secret" . | quote }}]
    verbs: [get{{ if .Values.cluster.create }}, patch{{ end }}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "selvedge.metadata" $broker | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ .Release.Name | quote }}}
subjects:
  - {kind: ServiceAccount, name: {{ .Release.Name | quote }}, namespace: {{ .Release.Namespace | quote }}}
