# Follows docs/how-to/run-with-compose.md.
# shellcheck shell=bash

page() { from_page docs/how-to/run-with-compose.md "$1"; }
admin() { (cd "${scratch:?}" && docker compose exec broker selvedge "$@"); }
volume() { docker volume inspect --format '{{.Mountpoint}}' "$1"; }
new_token() { admin "$@" | grep -o '[a-z]*@[^ ]*/svj1[^ ]*' | sed -n 1p; }
sign_in() { new_token code create --user ann@example.com | outside selvedge client enrol --code -; }
reaches_wiki() { eventually says 'hello from the wiki' outside selvedge run -- curl -sS --max-time 10 wiki.internal:8080; }

# machine NAME VARIABLE...: continues in a directory of its own, with these lines in .env.
machine() {
  cp -r "${root:?}/deploy/compose" "$scratch/$1"
  cd "$scratch/$1" || exit
  printf '%s\n' "${@:2}" >.env
}

step "Compose accepts every file"
for file in compose broker connector gateway portal workload; do
  SELVEDGE_NAME=a.example SELVEDGE_JOIN_HOST=b.example docker compose -f $file.yaml config --quiet
done

step "a cluster starts on empty volumes, and a user reaches the wiki"
start_cluster
says 'https://access.example.com/' page 'user create owner'
eventually outside curl -fsS https://access.example.com/console
says 'matches no key' admin container remove-key <<<'a damaged copy'
page remove-key
[[ -s root.key && ! -e $(volume selvedge_broker)/root.key ]] || fail "the root key was not moved"
page 'app create' >/dev/null
sign_in
reaches_wiki
admin config check
admin ca status --local >/dev/null
admin cluster recover-owner >/dev/null

step "the same command restarts it, with changed variables"
docker compose kill
logs >containers.log
echo SELVEDGE_SETUP_REGION=frankfurt >>.env
echo "SELVEDGE_SETTINGS=web.admin_from='0.0.0.0/1,128.0.0.0/1,::/0'" >>.env
docker compose up -d --wait
eventually says frankfurt admin broker list
reaches_wiki

step "a backup is restored on empty volumes"
page 'backup create'
mkdir restore
cp -r backups recovery.key restore
logs >>containers.log
docker compose down -v
sed -i /^SELVEDGE_SETTINGS=web.admin_from/d .env
page --restore >restore.log
says 128.0.0.0/1 admin config show
admin cluster release --everything "$(sed -n 's/.*--everything //p' restore.log)"
echo "SELVEDGE_JOIN_TOKEN=$(new_token connector create server --replace)" >>.env
docker compose up -d --wait
admin user reset owner --owner >/dev/null
sign_in
reaches_wiki

step "a revoked connector gets no new token"
admin connector revoke server
docker compose restart
docker compose up -d --wait broker
[[ ! -e $(volume selvedge_connector-token)/token ]] || fail "the broker offered another token"

step "a connector elsewhere waits for the broker, and needs its token only once"
token="$(new_token connector create)"
docker compose stop broker
machine office "SELVEDGE_JOIN_TOKEN=$token" SELVEDGE_JOIN_ALLOW=10.99.0.0/24
docker compose -f connector.yaml up -d
eventually says retrying docker compose -f connector.yaml logs
docker compose -f connector.yaml stop
(cd .. && docker compose up -d broker)
rm .env
page 'connector.yaml up'
sed -i /TOKEN/d .env
docker compose -f connector.yaml up -d --wait
reaches_wiki
new_token connector create | selvedge connector enrol --secret - --state by-hand

step "a workload joins"
machine job "SELVEDGE_JOIN_TOKEN=$(new_token workload create job)"
admin apply -f - <<<'{kind: Policy, name: job, allow: {workloads: [job], segments: [wiki.internal]}}'
docker import "${images:?}/debian.tar" debian:bookworm-slim
page 'network_mode: service:workload'
job() { docker compose -f workload.yaml -f job.yaml "$@"; }
sed -i 's|image: .*|image: debian:bookworm-slim\n    init: true\n    command: [sleep, infinity]|' job.yaml
get_wiki() { job exec job bash -c 'exec 3<>/dev/tcp/wiki.internal/8080 && printf "GET / HTTP/1.0\r\n\r\n" >&3 && timeout 10 cat <&3'; }
job up -d --wait
eventually says 'hello from the wiki' get_wiki
job restart workload
eventually says 'hello from the wiki' get_wiki
eventually says job admin audit query --since 10m --kind session.open

step "a gateway carries a connection from its site"
admin apply -f - <<EOF
{kind: Site, name: lab}
---
{kind: Workload, name: bench, site: lab, addresses: [10.30.0.2]}
---
{kind: Policy, name: bench, allow: {workloads: [bench], segments: [wiki.internal]}}
EOF
bench() { nsenter --net=/run/netns/bench "$@"; }
ip netns add bench
outside ip link add eth1 up type veth peer eth0 netns bench
outside ip address add 10.30.0.1/24 dev eth1
printf '%s\n' 'address add 10.30.0.2/24 dev eth0' 'link set eth0 up' 'route add default via 10.30.0.1' | bench ip -batch -
start_engine outside outside
outside sysctl -qw net.ipv4.conf.eth1.forwarding=0
machine lab "SELVEDGE_JOIN_TOKEN=$(new_token gateway create)" SELVEDGE_JOIN_INTERFACE=eth1
echo 'nameserver 10.30.0.1' >resolv.conf
outside docker import "$images/debian.tar" debian:bookworm-slim
docker compose -f gateway.yaml config --format json | jq -r .services.gateway.build.dockerfile_inline | grep -v ^RUN |
  outside docker build --quiet --tag localhost/selvedge-gateway -
echo 'services: {gateway: {build: !reset null, pull_policy: never, volumes: ["../roots.crt:/etc/ssl/certs/ca-certificates.crt:ro"]}}' >built.yaml
for end in kill stop; do
  outside docker compose -f gateway.yaml -f built.yaml up -d --wait
  eventually says 'hello from the wiki' bench unshare --mount sh -c \
    'mount --bind resolv.conf /etc/resolv.conf && curl -sS --max-time 10 wiki.internal:8080'
  outside docker compose -f gateway.yaml $end
done
says 'No such file' outside nft list table inet selvedge

step "a portal on another host gets a certificate"
admin apply -f - <<<'{kind: PortalGroup, name: partners, hostname: partners.example.com}'
outside ip address add 192.0.2.3/24 dev eth0
machine partners SELVEDGE_JOIN_TOKEN_FILE=/token "SELVEDGE_JOIN_ACME=${acme:?}"
new_token portal create >token
echo 'services: {portal: {volumes: ["./token:/token:ro"]}}' >override.yaml
outside docker compose -f portal.yaml -f override.yaml up -d --wait
eventually says '^30' curl -sS -o /dev/null -w '%{http_code}' -H 'Accept: text/html' https://partners.example.com

step "a second broker joins"
machine iad "SELVEDGE_JOIN_TOKEN=$(new_token key create --kind broker)" SELVEDGE_JOIN_HOST=iad.example.com SELVEDGE_JOIN_PORT=4443
docker compose -f broker.yaml up -d --wait
sed -i /TOKEN/d .env
docker compose -f broker.yaml up -d --wait
says iad admin broker list

step "no log contains a credential"
{ logs && logs outside; } >>"$scratch/containers.log"
if grep -E "sv[ti]_|svj?1\.|PRIVATE KEY|$(cut -d : -f 4 "$scratch/recovery.key")" "$scratch/containers.log"; then
  fail "a credential was logged"
fi
