image:
  # Required: the registry path to which you have copied the image of a release.
  repository: ""
  # The version of the chart if empty. May end in @sha256:DIGEST.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []
# The name of the objects and the service account; that of the release if empty. Subcharts of one chart need different ones.
# Never change it after the installation: the brokers would get empty volumes and an empty Secret.
fullnameOverride: ""

cluster:
  # Create the cluster. If false, join the one whose `pin` and `token` are in the Secret.
  create: true
  # Required with `create`: part of every identity, such as example.com. It can never be changed.
  trustDomain: ""
  # The name of the Secret; RELEASE-cluster if empty.
  secret: ""
  # Without `create`: URLs of the cluster's brokers, such as https://access.example.com.
  endpoints: []

replicas: 3
# Required. The brokers are named REGION-0, REGION-1 and so on, unless `namePrefix` replaces the region there.
region: ""
namePrefix: ""
# Given to a broker when it joins. Without `voter`, it is a learner.
roles: [voter, issuer, web, edge]

# Each broker's DNS name, where {n} is its number: fra-{n}.example.com. If empty, brokers have names that work only in this Kubernetes cluster.
host: ""
# Where browsers, directories and administrators reach any broker: https://access.example.com. The same in every release.
publicUrl: ""
# The port of all Services.
port: 443
clusterDomain: cluster.local
# A Secret of type kubernetes.io/tls, for the names in `publicUrl` and `host`.
tlsSecret: ""

# The Service RELEASE, which leads to every ready broker.
service:
  type: ClusterIP
  annotations: {}
  # `Local` keeps the addresses of callers, for policies, limits and records.
  externalTrafficPolicy: Local
  loadBalancerClass: ""
  loadBalancerSourceRanges: []
# The Services RELEASE-0, RELEASE-1 and so on, one for each broker. {n} is replaced in annotations too.
brokerServices:
  type: ClusterIP
  annotations: {}
  # `Local` keeps the addresses of callers, for policies, limits and records.
  externalTrafficPolicy: Local
  loadBalancerClass: ""
  loadBalancerSourceRanges: []

# Kubernetes refuses changes of these after the installation.
storage:
  # Keep it well above `config.audit.max_size`, which is 10GiB by default.
  size: 20Gi
  # The default class if empty.
  className: ""

# Refuse an upgrade or rollback that would stop a broker while another is down.
upgradeCheck: true
# How long a deleted pod keeps running while a broker with a lower number is down.
quorumWaitSeconds: 3600
# How long a stopping broker waits for sessions that cannot move.
drainSeconds: 20
# More settings of broker.toml, such as {acme: {agree_to_terms: true}}.
config: {}

monitoring:
  # These two need the Prometheus Operator.
  podMonitor: false
  rules: false
  # For both, if your Prometheus selects by label.
  labels: {}
  # The URL of a copy of Selvedge's docs folder. With it, alerts have a `runbook_url`.
  docsUrl: ""
  # A ConfigMap for the sidecar of Grafana's chart.
  dashboard: false
  dashboardLabels:
    grafana_dashboard: "1"

resources:
  requests: {cpu: 250m, memory: 512Mi}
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
  fsGroup: 65532
  # Otherwise the kubelet opens the keys to the group at every start.
  fsGroupChangePolicy: OnRootMismatch
env: []
extraVolumes: []
extraVolumeMounts: []
