image:
  # Required: the registry path to which you have copied the image of a release.
  repository: ""
  # The version of the chart if empty. May end in @sha256:DIGEST.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []
# The name of the objects and the service account; that of the release if empty. Subcharts of one chart need different ones.
fullnameOverride: ""

join:
  # Required: HOST:PORT of the brokers.
  cluster: ""
  # The pin of their cluster, unless they have a publicly trusted certificate for that name.
  pin: ""
  # Required: the name of the JoinRule, and its audience.
  rule: ""
  audience: ""

# Required unless `config.exit` is true: the networks that connectors may reach, whatever the brokers request, such as that of the Services: [10.96.0.0/16].
allow: []
# Names under this domain, as SERVICE.NAMESPACE.DOMAIN, are looked up as Services. The same as `publish.domain` of the JoinRule.
domain: ""
clusterDomain: cluster.local

# The controller that publishes annotated Services. It needs `domain`.
publish:
  enabled: false
  # All if empty. Otherwise it has no permissions in any other.
  namespaces: []
  resources:
    requests: {cpu: 10m, memory: 32Mi}

replicas: 2
# How long a stopping connector waits for its sessions to end.
drainSeconds: 20
# More settings of connector.toml, such as {sessions_max: 10000}.
config: {}

monitoring:
  # Networks that may read /metrics, such as that of the pods.
  from: []
  # Needs the Prometheus Operator, and `from`.
  podMonitor: false
  # For the PodMonitor, if your Prometheus selects by label.
  labels: {}

resources:
  requests: {cpu: 100m, memory: 64Mi}
# Whether pods must be on different nodes and evenly in zones (`required`), or only should (`preferred`).
spread:
  nodes: preferred
  zones: preferred
affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  seccompProfile:
    type: RuntimeDefault
env: []
extraVolumes: []
extraVolumeMounts: []
