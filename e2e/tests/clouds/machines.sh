# Runs the boot scripts that modules.sh has saved.
# shellcheck shell=bash disable=SC2154
declare -A addresses=([fra-1]=11 [dub-1]=12 [iad-1]=13 [azure]=21 [google]=22 [gateway]=23)
for name in fra-1 dub-1 iad-1; do echo "198.51.100.${addresses[$name]} $name.access.example.com"; done >>hosts
# Otherwise the bridge changes its address as machines come and go.
ip link set internet address 02:00:00:00:00:01
mkdir secrets
python3 "$ROOT/e2e/tests/clouds/services.py" &>services.log &

# launch MACHINE: boots it with its script, in which this test's servers replace all outside addresses.
launch() {
  SYSTEMD_NSPAWN_API_VFS_WRITABLE=network boot "$1"
  ip -n "$1" route add default via 198.51.100.1
  # A debug build links RocksDB dynamically.
  ldd program | awk '$3 ~ /rocksdb/ { print $3 }' | xargs -r cp -t "$1/root/usr/lib"
  sed -i '/ access.example.com$/d' "$1/root/etc/hosts"
  install /dev/stdin "$1/root/usr/local/bin/aws" <<<"#!/bin/sh
    AWS_EC2_METADATA_DISABLED=true AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test exec /usr/bin/aws --endpoint-url $AWS_ENDPOINT_URL \"\$@\""
  sed -E -e "/^(IDENTITY_URL|TOKEN_SECRET)=/s|'https?://[^/]+|'https://acme.example.com:8443|" \
    -e 's|^ACME=.*|ACME=https://acme.example.com/dir|' -e 's/sleep 300/sleep 5/' "$1.sh" >"$1/root/user-data"
  if grep -E '169\.254|google\.internal' "$1/root/user-data"; then fail 'the script still names a metadata service'; fi
  if [[ $1 == google ]]; then
    # jq is missing, and the package manager is busy at first.
    mv google/root/usr/bin/jq google/root/jq
    install /dev/stdin google/root/usr/local/bin/apt-get <<<$'#!/bin/sh\n! mkdir /locked && cp /jq /usr/bin/'
  fi
  on "$1" 'sudo bash /user-data' &>launch.log || fail "$(cat launch.log)"
}

logs() { eventually "$2" on "$1" 'sudo journalctl --unit selvedge-boot --output cat'; }
admin() { on dub-1 "sudo /usr/local/bin/selvedge $*"; }
token() { admin "key create --json --kind $*" | jq -er .join_token; }
count_voters() { admin cluster status --json | jq -r '.brokers | map(select(.raft == "voter")) | "\(length) voters"'; }

step 'three brokers form a cluster, in any order'
for name in dub-1 fra-1 iad-1; do launch $name; done
for name in fra-1 dub-1 iad-1; do logs $name 'the broker is set up'; done
cp -a fra-1/root/root/.config dub-1/root/root/
eventually '3 voters' count_voters
expect "Create the owner's account" on fra-1 "$(jq -r .outputs.cluster.value.owner_command aws/terraform.tfstate)"
eventually 200 curl -sSL -o /dev/null -w '%{http_code}' --cacert root.crt --resolve access.example.com:443:198.51.100.13 \
  https://access.example.com/console

step 'connectors and gateways wait for their tokens'
cat >dub-1/root/policy.yaml <<'YAML'
{kind: Site, name: vnet}
---
{kind: Workload, name: shop, site: vnet, addresses: [198.51.100.13]}
---
{kind: Segment, name: wiki, networks: [10.20.0.10/32], tcp: ["8080"], connector_groups: [default]}
---
{kind: Policy, name: shop, allow: {workloads: [shop], segments: [wiki]}}
YAML
admin apply -f /policy.yaml >/dev/null
ip address add 10.20.0.10/32 dev lo
serve_wiki 10.20.0.10
token connector --target default >secrets/gateway
for name in azure google gateway; do launch $name; done
logs azure 'error: 403'
logs gateway "not a gateway's join token"
# Not ephemeral: such a connector is removed only after an hour.
token connector --target default --uses 9 >secrets/connector
token gateway --target vnet --uses 2 >secrets/gateway
for name in azure google gateway; do logs $name 'is set up'; done
ip netns exec gateway nft 'add table inet wall; delete table inet wall'
ip -n iad-1 route add 10.20.0.10 via 198.51.100.23
eventually 200 curl -sS -o /dev/null -w '%{http_code}' http://198.51.100.23:8091/readyz
eventually 'the wiki' on iad-1 'curl -sS -m 5 http://10.20.0.10:8080/'

step 'a removed connector returns, and a revoked one does not'
admin connector revoke azure >/dev/null
admin connector delete google --force >/dev/null
eventually google admin connector list
# Waits for its second attempt.
eventually enrolled on azure 'sudo journalctl --unit selvedge-boot | grep "enrolled connector" | sed 1d'
[[ $(admin connector list | grep -c azure) == 1 ]] || fail 'a revoked connector has enrolled again'

step 'no secret is in a log or in the state'
for name in "${!addresses[@]}"; do on "$name" 'sudo journalctl --output cat' >"$name.log"; done
if grep -lE 'svj?1\.|sv[a-z]_[A-Za-z0-9_-]{20}|access.example.com/[^ ]*#|machine-credential' ./*.log aws/terraform.tfstate; then fail 'these have one'; fi

replace() {
  pull_the_plug "$1"
  eventually 'populated 0' cat "/sys/fs/cgroup/$1/cgroup.events"
  find "/sys/fs/cgroup/$1" -depth -type d -exec rmdir {} +
  ip link delete "$1"
  ip netns delete "$1"
  umount --lazy "$1/root"
  mv "$1" "$1.lost"
  launch "$1"
}

step 'a reimaged gateway enrols under the same name'
replace gateway
logs gateway 'is set up'

step 'a replaced first broker joins instead of creating a cluster'
sed -i 's|//fra-1\.|//dub-1.|' dub-1/root/root/.config/selvedge/contexts*
replace fra-1
logs fra-1 ResourceNotFoundException
admin broker delete fra-1 >/dev/null
arn=$(jq -r '.outputs.cluster.value.brokers["fra-1"].token_secret_arn' aws/terraform.tfstate)
on dub-1 "/usr/local/bin/aws secretsmanager put-secret-value --region eu-central-1 --secret-id $arn --secret-string $(token broker)" >/dev/null
logs fra-1 'the broker is set up'
eventually '3 voters' count_voters
