{{- define "portal.acmeSecret" -}}
{{ .Values.config.acme_secret | default (printf "%s-acme" (include "selvedge.name" .)) }}
{{- end }}

{{- define "portal.toml" -}}
{{- if not (or .Values.tlsSecrets .Values.config.acme) -}}
  {{- fail "set `tlsSecrets` to Secrets of type kubernetes.io/tls that cover the start page and the applications" -}}
{{- end -}}
{{- $certificates := list -}}
{{- range $n, $_ := .Values.tlsSecrets -}}
  {{- $certificates = append $certificates (dict "certificate" (printf "/etc/selvedge-tls/%d/tls.crt" $n) "key" (printf "/etc/selvedge-tls/%d/tls.key" $n)) -}}
{{- end -}}
{{- $config := merge (dict "listen" "0.0.0.0:8443" "certificates" $certificates) (include "selvedge.joining" . | fromYaml) -}}
{{- if .Values.config.acme }}{{ $_ := set $config "acme_secret" (include "portal.acmeSecret" .) }}{{ end -}}
{{- if (.Values.phones).enabled }}{{ $_ := set $config "phones" (dict "listen" "0.0.0.0:51820") }}{{ end -}}
{{- include "selvedge.toml" (list . $config) -}}
{{- end }}
