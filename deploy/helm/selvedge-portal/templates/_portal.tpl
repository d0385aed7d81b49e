{{- define "portal.toml" -}}
{{- if not (or .Values.tlsSecrets .Values.config.acme) -}}
  {{- fail "set `tlsSecrets` to Secrets of type kubernetes.io/tls that cover the start page and the applications" -}}
{{- end -}}
{{- $certificates := list -}}
{{- range $n, $_ := .Values.tlsSecrets -}}
  {{- $certificates = append $certificates (dict "certificate" (printf "/etc/selvedge-tls/%d/tls.crt" $n) "key" (printf "/etc/selvedge-tls/%d/tls.key" $n)) -}}
{{- end -}}
{{- $config := merge (dict "listen" "0.0.0.0:8443" "certificates" $certificates) (include "selvedge.joining" . | fromYaml) -}}
{{- include "selvedge.toml" (list . $config) -}}
{{- end }}
