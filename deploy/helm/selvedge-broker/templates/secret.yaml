{{- $broker := list . "broker" -}}
{{- $secret := include "broker.secret" . -}}
{{- if .Values.cluster.create -}}
{{ include "selvedge.keptSecret" (append $broker $secret) }}
---
{{ end -}}
{{ include "selvedge.serviceAccount" $broker }}
---
{{- $verbs := .Values.cluster.create | ternary (list "get" "patch") (list "get") }}
{{ include "selvedge.role" (list (include "selvedge.metadata" $broker) (dict "resources" (list "secrets") "resourceNames" (list $secret) "verbs" $verbs)) }}
