{{- define "connector.toml" -}}
{{- if not (or .Values.allow .Values.config.exit) }}{{ fail "set `allow` to the networks that the connectors may reach, such as that of the Services: `kubectl get servicecidr`" }}{{ end -}}
{{- $config := set (include "selvedge.joining" . | fromYaml) "allow" .Values.allow -}}
{{- with .Values.domain }}{{ $_ := set $config "domains" (dict . (printf "svc.%s" $.Values.clusterDomain)) }}{{ end -}}
{{- include "selvedge.toml" (list . $config) -}}
{{- end }}

{{/* Takes the root context, and the namespace to which the controller's permissions apply; all if that is empty. */}}
{{- define "connector.permissions" -}}
{{- $ := first . -}}
{{- $kind := empty (last .) | ternary "ClusterRole" "Role" -}}
{{- $name := printf "%s:%s" $.Release.Namespace (include "selvedge.name" $) -}}
{{- $metadata := dict "name" $name "labels" (include "selvedge.labels" (list $ "controller") | fromYaml) -}}
{{- with last . }}{{ $_ := set $metadata "namespace" . }}{{ end -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata:
  {{- toYaml $metadata | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [services], verbs: [get, list, watch]}
  - {apiGroups: [""], resources: [events], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  {{- toYaml $metadata | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: {{ quote $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ include "selvedge.name" $ | quote }}, namespace: {{ $.Release.Namespace | quote }}}
{{- end }}
