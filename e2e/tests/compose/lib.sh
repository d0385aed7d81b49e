# Sourced before each part, in new namespaces: a server, another host, DNS, an ACME CA, a wiki and Docker Engine.
# shellcheck shell=bash
set -euo pipefail

server=192.0.2.1 wiki=10.20.0.5 acme=https://acme.example.com:14000/dir scratch=$PWD

tool() { "${root:?}/scripts/tool" --installed "$1"; }
step() { echo "---- $*"; }
outside() { DOCKER_HOST=unix:///run/outside.sock nsenter --net=/run/netns/outside "$@"; }

# Prints the logs of all containers of this server's engine, or with `outside`, of the other host's.
# shellcheck disable=SC2120 # other files pass it
logs() { for id in $("$@" docker ps --all --quiet); do "$@" docker logs "$id" 2>&1; done; }

fail() {
  logs | tail -n 40 >&2 || true
  echo "FAILED: $*" >&2
  exit 1
}

# says REGEX COMMAND...: succeeds if the command's output matches, whatever its exit code.
says() {
  local said
  said="$("${@:2}" 2>&1)" || true
  grep -qE -- "$1" <<<"$said" || { echo "expected \`$1\` from \`${*:2}\`, got: $said" >&2 && return 1; }
}

eventually() {
  local deadline=$((SECONDS + 120))
  until "$@" &>"$scratch/attempt"; do
    ((SECONDS < deadline)) || fail "$*: $(<"$scratch/attempt")"
    sleep 0.5
  done
}

# from_page PAGE TEXT: runs the first `sh` block that contains the text, with $token in place of `=TOKEN`.
from_page() {
  local block
  block="$(awk -v RS='```' -v text="$2" '/^sh\n/ && index($0, text) { print substr($0, 4); exit }' "$root/$1")"
  [[ -n $block ]] || fail "$1 has no block with \`$2\`"
  eval "${block//=TOKEN/=${token:-}}"
}

start_cluster() { from_page docs/how-to/run-with-compose.md SELVEDGE_NAME=; }

start_network() {
  mount -t tmpfs none /run
  # Docker also writes kernel settings that hold for the whole machine. Only those of this network stay writable.
  mount --bind /proc/sys/net /proc/sys/net
  mount --rbind /proc/sys /proc/sys
  mount -o remount,bind,ro /proc/sys
  mount -t overlay none -o "lowerdir=$(dirname "$(tool docker)")/root/usr:/usr" /usr
  mount -t tmpfs none /opt
  mount -t tmpfs none /sys/fs/cgroup
  mount -t cgroup2 none /sys/fs/cgroup
  # Programs that run outside containers must not change this machine's files.
  mkdir /run/etc /run/etc.work
  mount -t overlay none -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/etc.work /etc
  mount -t tmpfs none /var/lib
  rm -rf /etc/resolv.conf /etc/hosts /etc/selvedge /etc/docker
  echo "nameserver $server" >/etc/resolv.conf
  echo '127.0.0.1 localhost' >/etc/hosts
  ip link set lo up
  ip address add $wiki/32 dev lo
  ip netns add outside
  ip link add public type veth peer eth0 netns outside
  ip address add $server/24 dev public
  ip link set public up
  printf '%s\n' 'link set lo up' 'address add 192.0.2.2/24 dev eth0' 'link set eth0 up' | outside ip -batch -
  "$(tool dnsmasq)" --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --bind-interfaces --listen-address=$server \
    --address=/partners.example.com/192.0.2.3 \
    --local=/#/ --address=/example.com/$server --local=/example.com/ --host-record=wiki.internal,$wiki &>dns.log &
  mkdir wiki
  echo 'hello from the wiki' >wiki/index.html
  python3 -m http.server --bind $wiki --directory wiki 8080 &>wiki.log &
}

start_acme() {
  openssl req -x509 -newkey rsa:2048 -noenc -subj /CN=acme -addext subjectAltName=DNS:acme.example.com \
    -addext basicConstraints=CA:false -keyout acme.key -out acme.crt 2>/dev/null
  echo '{"pebble": {"listenAddress": ":14000", "managementListenAddress": ":15000", "tlsPort": 443, "httpPort": 80,
    "certificate": "acme.crt", "privateKey": "acme.key", "profiles": {"default": {"validityPeriod": 7776000}}}}' >pebble.json
  PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 "$(tool pebble)" -config pebble.json &>pebble.log &
  eventually curl -fsS --cacert acme.crt -o roots.crt https://acme.example.com:15000/roots/0
  cat acme.crt >>roots.crt
  export SSL_CERT_FILE="$scratch/roots.crt" CURL_CA_BUNDLE="$scratch/roots.crt" SELVEDGE_ACME_DIRECTORY=$acme
  echo "SELVEDGE_ACME_DIRECTORY=$acme" >.env
}

# start_engine NAME [outside]: starts Docker, and loads the image as the page says. It then gets the test's CA.
start_engine() {
  local name=$1 dir=$scratch/engines/$1
  shift
  mkdir -p "$dir"
  "$@" dockerd --host "unix:///run/$name.sock" --data-root "$dir/data" --exec-root "/run/$name" --pidfile "/run/$name.pid" \
    --exec-opt native.cgroupdriver=cgroupfs --cgroup-parent "/$name" &>"$scratch/$name.log" &
  eventually "$@" docker info
  (cd "${images:?}" && DOCKER_HOST=unix:///run/$name.sock from_page docs/how-to/run-with-compose.md 'docker load')
  mkdir "$dir/context"
  install -m 644 "$scratch/roots.crt" "$dir/context"
  printf '%s\n' 'FROM localhost/selvedge' 'COPY roots.crt /etc/ssl/certs/ca-certificates.crt' >"$dir/context/Dockerfile"
  "$@" docker build --quiet --tag localhost/selvedge "$dir/context"
}

mkdir -p bin docker/cli-plugins
for name in jq nft; do PATH="$(dirname "$(tool $name)"):$PATH"; done
ln -s "$(dirname "$(tool docker-compose)")/root/bin/docker-compose" docker/cli-plugins
# These appear when the tool is mounted over /usr, and must win over any of this machine.
ln -s /usr/bin/{containerd,docker,runc} /usr/sbin/dockerd bin
ln -s "${program:?}" bin/selvedge
ln -s /usr/sbin/xtables-nft-multi bin/iptables
printf '#!/bin/sh\nexec "$@"\n' | install /dev/stdin bin/sudo
export PATH="$scratch/bin:$PATH:/usr/sbin" SELVEDGE_HOME="$scratch/home"
export DOCKER_HOST=unix:///run/server.sock DOCKER_CONFIG="$scratch/docker"
start_network
start_acme
start_engine server
