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

# Secrets of type kubernetes.io/tls that cover the start page and the applications. Required unless `config` has `acme`.
tlsSecrets: []

port: 443
service:
  type: LoadBalancer
  annotations: {}
  # `Local` keeps the addresses of callers, for policies, limits and records.
  externalTrafficPolicy: Local
  loadBalancerClass: ""
  loadBalancerSourceRanges: []

# A second Service, for WireGuard. Many load balancers cannot mix TCP and UDP.
phones:
  enabled: false
  port: 51820
  service:
    type: LoadBalancer
    annotations: {}
    externalTrafficPolicy: Local
    loadBalancerClass: ""
    loadBalancerSourceRanges: []

replicas: 2
# How long a stopping portal waits for requests and WebSockets to end.
drainSeconds: 20
# More settings of portal.toml, such as {proxy_protocol_from: [10.0.0.0/24]}.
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
