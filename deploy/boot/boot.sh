# Installs Selvedge on a cloud machine, and enrols it. main.tf puts the settings, in capitals, before this text.
#
# The work runs as a service that retries: permissions, DNS records and package locks are often not ready at first boot.
# Secrets pass through pipes only.
# shellcheck shell=bash disable=SC2153
set -euo pipefail
shopt -s inherit_errexit
readonly progress=/var/lib/selvedge-boot

install_service() {
  install -m 0755 "$0" /usr/local/sbin/selvedge-boot
  cat >/etc/systemd/system/selvedge-boot.service <<'EOF'
[Unit]
Description=Install and enrol Selvedge
Wants=network-online.target
After=network-online.target

[Service]
# Sets HOME, where the owner's context is saved.
User=root
EnvironmentFile=-/etc/selvedge/environment
ExecStart=/usr/local/sbin/selvedge-boot run
StateDirectory=selvedge-boot
StandardOutput=journal+console
Restart=on-failure
RestartSec=15

[Install]
WantedBy=multi-user.target
EOF
  systemctl daemon-reload
  systemctl enable --now --no-block selvedge-boot.service
}

# need COMMAND PACKAGE
need() {
  if command -v "$1" >/dev/null; then return; fi
  if command -v dnf >/dev/null; then
    dnf install --assumeyes "$2"
  else
    apt-get update
    DEBIAN_FRONTEND=noninteractive apt-get install --yes "$2"
  fi
}

fetch() { curl --fail --silent --show-error --connect-timeout 10 --max-time 600 "$@"; }

install_program() {
  if sha256sum --check <<<"$BINARY_SHA256  /usr/local/bin/selvedge" &>/dev/null; then return; fi
  local download=/usr/local/bin/.selvedge
  fetch --location --proto '=https' --output $download "$BINARY_URL"
  echo "$BINARY_SHA256  $download" | sha256sum --check
  chmod 0755 $download
  mv $download /usr/local/bin/selvedge
}

# secrets_manager COMMAND ARN [OPTION...]
secrets_manager() {
  aws secretsmanager "$1" --secret-id "$2" --region "$(cut -d : -f 4 <<<"$2")" --output json "${@:3}"
}

# read_secret HEADER: reads TOKEN_SECRET with the machine's identity. The metadata service requires the header.
read_secret() {
  local access_token
  access_token=$(fetch --noproxy '*' --header "$1" "$IDENTITY_URL" | jq -er .access_token)
  echo "Authorization: Bearer $access_token" | fetch --header @- "$TOKEN_SECRET"
}

print_token() {
  case $CLOUD in
  aws) secrets_manager get-secret-value "$TOKEN_SECRET" | jq -er .SecretString ;;
  azure) read_secret 'Metadata: true' | jq -er .value ;;
  google) read_secret 'Metadata-Flavor: Google' | jq -er .payload.data | base64 --decode ;;
  esac
}

join_cluster() {
  local token
  echo "reading the join token from $TOKEN_SECRET"
  token=$(print_token)
  if [[ $token != "$ROLE"@* ]]; then
    echo "the secret is not a $ROLE's join token: store the whole token, which starts with $ROLE@" >&2
    exit 1
  fi
  echo "$token" | selvedge join - --name "${NAME:-$(uname -n | cut -d . -f 1 | tr '[:upper:]' '[:lower:]')}" "$@"
}

# configure LINE...
configure() {
  install -d /etc/selvedge
  printf '%s\n' "state = \"/var/lib/selvedge-$ROLE\"" "$@" >"/etc/selvedge/$ROLE.toml"
}

enrol_connector() {
  configure "allow = $ALLOW" 'health = "127.0.0.1:8090"' 'drain_ms = 20000'
  join_cluster
}

# The cluster removes an ephemeral connector after an hour offline, even if it was only cut off.
keep_connector_enrolled() {
  while sleep 300; do
    if [[ $(systemctl is-active selvedge-connector.service) == inactive ]]; then continue; fi
    fetch --noproxy '*' --output /dev/null http://127.0.0.1:8090/readyz || join_cluster
  done
}

enrol_gateway() {
  local interface
  # Workloads may send to every port of this machine, so nothing else should listen.
  systemctl mask --now ssh.socket ssh.service
  need nft nftables
  interface=$(ip -json -4 route show default | jq -e '.[0].dev')
  # The cloud's resolver sends only private zones here. Forwarding a name back to it would loop.
  configure "interfaces = [$interface]" "pool = \"$POOL\"" 'other_names = "refuse"' 'drain_ms = 20000'
  join_cluster
}

count_versions() { secrets_manager describe-secret "$1" | jq -e '.VersionIdsToStages | length'; }

# Only the first broker has PEER_SECRETS. A token in any secret proves that the cluster exists, so a replacement joins it.
enrol_broker() {
  local secret count total=0
  if [[ -n $PEER_SECRETS ]]; then
    for secret in $TOKEN_SECRET $PEER_SECRETS; do
      count=$(count_versions "$secret")
      total=$((total + count))
    done
    if ((total == 0)); then touch $progress/creates-cluster; fi
  fi
  if [[ -e $progress/creates-cluster ]]; then create_cluster; else join_cluster --host "$HOST" --region "$REGION"; fi
}

create_cluster() {
  local secret count token
  # `setup` checks that the name leads here, but in DNS it also leads to brokers that have yet to join.
  grep -qxF "127.0.0.1 $CLUSTER" /etc/hosts || echo "127.0.0.1 $CLUSTER" >>/etc/hosts
  # The output has the owner's link.
  selvedge setup "$CLUSTER" --name "$NAME" --host "$HOST" --region "$REGION" --owner "$OWNER" --acme "$ACME" >/dev/null
  sed -i "/^127.0.0.1 $CLUSTER\$/d" /etc/hosts
  for secret in $PEER_SECRETS; do
    count=$(count_versions "$secret")
    if ((count > 0)); then continue; fi
    token=$(selvedge key create --kind broker --life 1h --json | jq -er .join_token)
    printf %s "$token" | secrets_manager put-secret-value "$secret" --secret-string file:///dev/stdin >/dev/null
  done
}

if [[ ${1:-} != run ]]; then
  install_service
  exit
fi
if [[ ! -e $progress/enrolled ]]; then
  need curl curl
  need jq jq
  install_program
  "enrol_$ROLE"
  touch $progress/enrolled
  echo "the $ROLE is set up"
fi
if [[ $ROLE == connector ]]; then keep_connector_enrolled; fi
