{{/*
Shared by the three charts, which link to this file. A `workload` argument is a list of the root context and a component,
such as `(list . "broker")`.
*/}}

{{- define "selvedge.name" -}}
{{ .Values.fullnameOverride | default .Release.Name }}
{{- end }}

{{/* Subcharts with one name would overwrite each other's objects. `.Release` is the only map that they share. */}}
{{- define "selvedge.claimName" -}}
{{- $key := printf "selvedge/%s" (include "selvedge.name" .) -}}
{{- $owner := get .Release $key | default .Chart.Name -}}
{{- if ne $owner .Chart.Name -}}
  {{- fail (printf "the subcharts `%s` and `%s` give their objects the same name: set `fullnameOverride` for one of them" .Chart.Name $owner) -}}
{{- end -}}
{{- $_ := set .Release $key .Chart.Name -}}
{{- end }}

{{- define "selvedge.selector" -}}
{{- $ := first . -}}
app.kubernetes.io/name: {{ $.Chart.Name }}
app.kubernetes.io/instance: {{ $.Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "selvedge.labels" -}}
{{- $ := first . -}}
{{ include "selvedge.selector" . }}
app.kubernetes.io/part-of: selvedge
app.kubernetes.io/version: {{ $.Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ $.Release.Service }}
{{- end }}

{{/* The metadata of the object that has the release's name. */}}
{{- define "selvedge.metadata" -}}
{{- $ := first . -}}
name: {{ include "selvedge.name" $ | quote }}
namespace: {{ $.Release.Namespace | quote }}
labels:
  {{- include "selvedge.labels" . | nindent 2 }}
{{- end }}

{{/* Takes the root context, a component and its configuration file, whose checksum restarts the pods when it changes. */}}
{{- define "selvedge.podMetadata" -}}
{{- $ := first . -}}
labels:
  {{- mergeOverwrite (deepCopy $.Values.podLabels) (include "selvedge.labels" (initial .) | fromYaml) | toYaml | nindent 2 }}
annotations:
  {{- merge (dict "checksum/config" (last . | sha256sum)) $.Values.podAnnotations | toYaml | nindent 2 }}
{{- end }}

{{/* A value in TOML. Helm's own `toToml` writes the whole numbers of values files as floats. */}}
{{- define "selvedge.tomlValue" -}}
{{- $items := list -}}
{{- if kindIs "map" . -}}
  {{- range $key, $value := . }}{{ $items = append $items (printf "%s = %s" (toJson $key) (include "selvedge.tomlValue" $value)) }}{{ end -}}
  { {{ join ", " $items }} }
{{- else if kindIs "slice" . -}}
  {{- range . }}{{ $items = append $items (include "selvedge.tomlValue" .) }}{{ end -}}
  [{{ join ", " $items }}]
{{- else -}}
  {{ toJson . }}
{{- end -}}
{{- end }}

{{/* Takes the root context and the chart's own settings, which those in `config` override. */}}
{{- define "selvedge.toml" -}}
{{- range $key, $value := mergeOverwrite (last .) (deepCopy (first .).Values.config) -}}
{{ $key }} = {{ include "selvedge.tomlValue" $value }}
{{ end -}}
{{- end }}

{{- define "selvedge.serviceAccount" -}}
{{- include "selvedge.claimName" (first .) -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "selvedge.metadata" . | nindent 2 }}
automountServiceAccountToken: false
{{- end }}

{{/* Takes the root context, a component and a name: an empty Secret that the pods fill in, and that outlives the release. */}}
{{- define "selvedge.keptSecret" -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ last . | quote }}
  namespace: {{ (first .).Release.Namespace | quote }}
  labels:
    {{- include "selvedge.labels" (initial .) | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
type: Opaque
{{- end }}

{{/* Takes the metadata of a service account, as YAML, and the one rule of its Role. */}}
{{- define "selvedge.role" -}}
{{- $account := first . | fromYaml -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- first . | nindent 2 }}
rules:
  - {{ set (last .) "apiGroups" (list "") | toJson }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- first . | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ quote $account.name }}}
subjects:
  - {kind: ServiceAccount, name: {{ quote $account.name }}, namespace: {{ quote $account.namespace }}}
{{- end }}

{{- define "selvedge.pod" -}}
serviceAccountName: {{ include "selvedge.name" . | quote }}
{{ include "selvedge.podSettings" . }}
{{- end }}

{{/* What all pods have in common. */}}
{{- define "selvedge.podSettings" -}}
{{- /* A Service named selvedge-broker would set SELVEDGE_BROKER_PORT, which is refused as an unknown setting. */ -}}
enableServiceLinks: false
{{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $field }}
{{ dict $field . | toYaml }}
{{- end }}
{{- end }}
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- end }}

{{/* Keeps the pods of a workload on different nodes and in different zones. */}}
{{- define "selvedge.spread" -}}
{{- $ := first . -}}
{{- $selector := dict "matchLabels" (include "selvedge.selector" . | fromYaml) -}}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector -}}
{{- $rule := dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $term)) -}}
{{- if eq $.Values.spread.nodes "required" }}{{ $rule = dict "requiredDuringSchedulingIgnoredDuringExecution" (list $term) }}{{ end -}}
affinity:
  {{- mergeOverwrite (dict "podAntiAffinity" $rule) $.Values.affinity | toYaml | nindent 2 }}
topologySpreadConstraints:
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    whenUnsatisfiable: {{ eq $.Values.spread.zones "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
    labelSelector:
      {{- toYaml $selector | nindent 6 }}
{{- end }}

{{/* What all containers have in common. */}}
{{- define "selvedge.container" -}}
{{- $repository := required "set `image.repository` to the registry path to which you have copied Selvedge's image" .Values.image.repository -}}
image: {{ printf "%s:%s" $repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{/* For a port named `health`. That opens only after joining, or after a broker has read its log: both may take ten minutes. */}}
{{- define "selvedge.probes" -}}
startupProbe:
  httpGet: {path: /livez, port: health}
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 300
livenessProbe:
  httpGet: {path: /livez, port: health}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: /readyz, port: health}
  periodSeconds: 3
  timeoutSeconds: 3
{{- end }}

{{/* Gives Services time to stop sending connections before the program gets SIGTERM. */}}
{{- define "selvedge.preStop" -}}
lifecycle:
  preStop:
    sleep: {seconds: 5}
{{- end }}

{{/* The drain, the pause before it, and time to write the last records. */}}
{{- define "selvedge.gracePeriod" -}}
terminationGracePeriodSeconds: {{ add .Values.drainSeconds 20 }}
{{- end }}

{{- define "selvedge.disruptionBudget" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "selvedge.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "selvedge.selector" . | nindent 6 }}
{{- end }}

{{/* Takes the values of a Service, and writes its type and the fields of load balancers. */}}
{{- define "selvedge.serviceType" -}}
type: {{ .type }}
{{- if ne .type "ClusterIP" }}
externalTrafficPolicy: {{ .externalTrafficPolicy }}
{{- end }}
{{- if eq .type "LoadBalancer" }}
{{- with .loadBalancerClass }}
loadBalancerClass: {{ quote . }}
{{- end }}
{{- with .loadBalancerSourceRanges }}
loadBalancerSourceRanges: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes the root context, a component and the name of the job. */}}
{{- define "selvedge.podMonitor" -}}
{{- $ := first . -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "selvedge.metadata" (initial .) | nindent 2 }}
    {{- with $.Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels:
      {{- include "selvedge.selector" (initial .) | nindent 6 }}
  podMetricsEndpoints:
    - port: health
      interval: 15s
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ last . }}}
        - action: replace
          targetLabel: instance
          sourceLabels: [__meta_kubernetes_namespace, __meta_kubernetes_pod_name]
          separator: /
{{- end }}

{{/* The settings of a connector or portal that joins by a rule, as YAML. */}}
{{- define "selvedge.joining" -}}
{{- if and .Values.monitoring.podMonitor (not .Values.monitoring.from) -}}
  {{- fail "`monitoring.podMonitor` needs `monitoring.from`: the networks from which Prometheus may read metrics, such as that of the pods" -}}
{{- end -}}
{{- /* A subdirectory, because the program wants mode 0700 and does not own the volume. */ -}}
state: /var/lib/selvedge/state
health: 0.0.0.0:8090
drain_ms: {{ mul .Values.drainSeconds 1000 }}
{{- with .Values.monitoring.from }}
metrics_from: {{ toJson . }}
{{- end }}
join:
  cluster: {{ required "set `join.cluster` to the HOST:PORT of the brokers, such as access.example.com:443" .Values.join.cluster | quote }}
  rule: {{ required "set `join.rule` to the name of the JoinRule that admits this release's service account" .Values.join.rule | quote }}
  token_file: /var/run/secrets/selvedge/token
  {{- with .Values.join.pin }}
  pin: {{ quote . }}
  {{- end }}
{{- end }}

{{- define "selvedge.tokenVolume" -}}
- name: token
  projected:
    sources:
      - serviceAccountToken:
          path: token
          audience: {{ required "set `join.audience` to the `audience` of the JoinRule" .Values.join.audience | quote }}
          expirationSeconds: 600
{{- end }}

{{- define "selvedge.joiningVolumes" -}}
- name: config
  configMap:
    name: {{ include "selvedge.name" . | quote }}
- name: state
  emptyDir: {medium: Memory, sizeLimit: 16Mi}
{{ include "selvedge.tokenVolume" . }}
{{- with .Values.extraVolumes }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "selvedge.joiningMounts" -}}
- {name: config, mountPath: /etc/selvedge, readOnly: true}
- {name: state, mountPath: /var/lib/selvedge}
- {name: token, mountPath: /var/run/secrets/selvedge, readOnly: true}
{{- with .Values.extraVolumeMounts }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* For NOTES.txt: the start of the JoinRule that admits this release. */}}
{{- define "selvedge.joinRule" -}}
kind: JoinRule
name: {{ .Values.join.rule }}
issuer: ISSUER   # kubectl get --raw /.well-known/openid-configuration
audience: {{ .Values.join.audience }}
claims: {namespace: {{ .Release.Namespace }}, service_account: {{ include "selvedge.name" . }}}
{{- end }}

{{- define "selvedge.joinRuleKeys" -}}
Brokers fetch the signing keys from a public issuer, as on EKS, GKE and AKS, and follow their rotation.
Only if they cannot, as with https://kubernetes.default.svc.cluster.local, add `keys: {file: jwks.json}`:

  kubectl get --raw /openid/v1/jwks >jwks.json
{{- end }}
