{{- define "broker.secret" -}}
{{ .Values.cluster.secret | default (printf "%s-cluster" (include "selvedge.name" .)) }}
{{- end }}

{{/* The DNS name of a broker's own Service, with {n} for its number. */}}
{{- define "broker.innerHost" -}}
{{ include "selvedge.name" . }}-{n}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "broker.host" -}}
{{ .Values.host | default (include "broker.innerHost" .) }}
{{- end }}

{{/* HOST:PORT of the Service that leads to every ready broker. */}}
{{- define "broker.service" -}}
{{ include "selvedge.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:{{ .Values.port }}
{{- end }}

{{- define "broker.check" -}}
{{- $_ := required "set `region` to the name of the brokers' region, such as frankfurt" .Values.region -}}
{{- if .Values.cluster.create -}}
  {{- $_ := required "set `cluster.trustDomain`, such as example.com, or `cluster.create: false` to join an existing cluster" .Values.cluster.trustDomain -}}
  {{- if ne (len .Values.roles) 4 }}{{ fail "the release that creates the cluster needs all `roles`: voter, issuer, web and edge" }}{{ end -}}
  {{- if .Values.cluster.endpoints }}{{ fail "`cluster.endpoints` is for joining an existing cluster: also set `cluster.create: false`" }}{{ end -}}
{{- else if not .Values.cluster.endpoints -}}
  {{- fail "without `cluster.create`, set `cluster.endpoints` to URLs of the cluster's brokers, such as https://access.example.com" -}}
{{- end -}}
{{- if and .Values.host (gt (int .Values.replicas) 1) (not (contains "{n}" .Values.host)) -}}
  {{- fail "`host` must contain {n}, such as fra-{n}.example.com: each broker needs a name of its own" -}}
{{- end -}}
{{- if and (has "web" .Values.roles) (not (has "issuer" .Values.roles)) (not .Values.tlsSecret) -}}
  {{- fail "brokers with the role `web` but not `issuer` need `tlsSecret`" -}}
{{- end -}}
{{- end }}

{{/* What all brokers of the release share; `broker.env` has the rest. */}}
{{- define "broker.toml" -}}
{{- /* The data is in a subdirectory, because the program wants mode 0700 and the kubelet opens the volume's root to the group. */ -}}
{{- $config := dict "data_dir" "/var/lib/selvedge/data" "region" .Values.region "listen" "0.0.0.0:8443" "ops" (dict "bind" "0.0.0.0:9443") "drain_on_stop_s" .Values.drainSeconds -}}
{{- with .Values.publicUrl }}{{ $_ := set $config "login" (dict "public_url" .) }}{{ end -}}
{{- if .Values.tlsSecret -}}
  {{- $_ := set $config "web" (dict "certificate" "/etc/selvedge-tls/tls.crt" "key" "/etc/selvedge-tls/tls.key") -}}
{{- end -}}
{{- if .Values.host -}}
  {{- /* Brokers of one release reach each other without the load balancers. */ -}}
  {{- $via := dict -}}
  {{- range $n := until (int .Values.replicas) -}}
    {{- $_ := set $via (printf "%s:%v" $.Values.host $.Values.port | replace "{n}" (toString $n)) (printf "%s:%v" (include "broker.innerHost" $) $.Values.port | replace "{n}" (toString $n)) -}}
  {{- end -}}
  {{- $_ := set $config "peer_via" $via -}}
{{- end -}}
{{- include "selvedge.toml" (list . $config) -}}
{{- end }}

{{- define "broker.env" -}}
- name: POD_INDEX
  valueFrom:
    fieldRef:
      fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
- {name: SELVEDGE_BROKER_CONFIG, value: /etc/selvedge/broker.toml}
- {name: SELVEDGE_BROKER_NAME, value: "{{ .Values.namePrefix | default .Values.region }}-$(POD_INDEX)"}
- {name: SELVEDGE_BROKER_HOST, value: {{ include "broker.host" . | replace "{n}" "$(POD_INDEX)" | quote }}}
{{- range list "EDGE" "WEB" "PEER" }}
- {name: SELVEDGE_BROKER_{{ . }}_ADVERTISE, value: "$(SELVEDGE_BROKER_HOST):{{ $.Values.port }}"}
{{- end }}
{{- with .Values.env }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "broker.mounts" -}}
- {name: data, mountPath: /var/lib/selvedge}
- {name: config, mountPath: /etc/selvedge, readOnly: true}
{{- if .Values.tlsSecret }}
- {name: tls, mountPath: /etc/selvedge-tls, readOnly: true}
{{- end }}
{{- with .Values.extraVolumeMounts }}
{{ toYaml . }}
{{- end }}
{{- end }}
