{{- if .Values.config.acme -}}
{{- $portal := list . "portal" -}}
{{- $secret := include "portal.acmeSecret" . -}}
{{ include "selvedge.keptSecret" (append $portal $secret) }}
---
{{ include "selvedge.role" (list (include "selvedge.metadata" $portal) (dict "resources" (list "secrets") "resourceNames" (list $secret) "verbs" (list "get" "patch"))) }}
{{- end }}
