# Debian machines with systemd on one network, whose firewalls pass nothing but port 443 of brokers, and an ACME authority.
# shellcheck shell=bash

declare -A addresses=([access]=11 [iad-1]=12 [sin-1]=13 [office]=21 [laptop]=31 [stranger]=32) inits=()

start_network() {
  ip link add internet type bridge
  ip address add 198.51.100.1/24 dev internet
  ip link set internet up
  {
    echo '127.0.0.1 localhost'
    echo '198.51.100.1 acme.example.com'
    echo '198.51.100.11 wiki.example.com'
    for name in access iad-1 sin-1; do echo "198.51.100.${addresses[$name]} $name.example.com"; done
  } >hosts
  mount --bind hosts /etc/hosts
}

start_authority() {
  openssl req -x509 -newkey rsa:2048 -noenc -subj /CN=acme -addext subjectAltName=DNS:acme.example.com \
    -addext basicConstraints=CA:false -keyout acme.key -out acme.crt 2>/dev/null
  echo '{"pebble": {"listenAddress": "198.51.100.1:443", "managementListenAddress": "198.51.100.1:15000", "tlsPort": 443,
    "certificate": "acme.crt", "privateKey": "acme.key", "profiles": {"default": {"validityPeriod": 7776000}}}}' >pebble.json
  PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 "$TOOLS/pebble/run" -config pebble.json &>pebble.log &
  eventually CERTIFICATE curl -sS --cacert acme.crt https://acme.example.com:15000/roots/0
  echo "${said:-}" >root.crt
}

boot() {
  local name=$1 etc="$1/root/etc" open=''
  ip netns add "$name"
  ip link add "$name" type veth peer name eth0 netns "$name"
  ip link set "$name" master internet up
  ip -n "$name" address add "198.51.100.${addresses[$name]}/24" dev eth0
  ip -n "$name" link set eth0 up
  ip -n "$name" link set lo up
  if ((addresses[$name] < 20)); then open='tcp dport 443 accept;'; fi
  ip netns exec "$name" nft "table inet wall { chain in { type filter hook input priority 0; iifname != eth0 accept;
    ct state established,related accept; $open drop; }; }"

  mkdir -p "$name"/{root,changes,work}
  mount -t overlay overlay -o "lowerdir=$DEBIAN,upperdir=$name/changes,workdir=$name/work" "$name/root"
  echo "$name" >"$etc/hostname"
  cp hosts "$etc/hosts"
  rm -f "$etc/machine-id"
  ln -sf ../run/systemd/resolve/stub-resolv.conf "$etc/resolv.conf"
  cat acme.crt root.crt >>"$etc/ssl/certs/ca-certificates.crt"
  # It would wait two minutes for an interface that it does not manage.
  ln -s /dev/null "$etc/systemd/system/systemd-networkd-wait-online.service"
  chroot "$name/root" useradd --create-home admin
  printf 'admin ALL=(ALL) NOPASSWD: ALL\nDefaults !fqdn, env_keep += SELVEDGE_ACME_DIRECTORY\n' >"$etc/sudoers.d/admin"
  power_on "$name"
}

power_on() {
  local name=$1
  mkdir "/sys/fs/cgroup/$name"
  (echo $BASHPID >"/sys/fs/cgroup/$name/cgroup.procs" &&
    exec "$TOOLS/nspawn/run" --quiet --boot --directory "$name/root" --machine "$name" --register=no --keep-unit --console=pipe \
      --network-namespace-path "/run/netns/$name" --capability=CAP_NET_ADMIN --resolv-conf=off --link-journal=no \
      systemd.firstboot=off </dev/null &>"$name/boot.log") &
  disown
  eventually 'pid ' sed 's/^/pid /' "/sys/fs/cgroup/$name/payload/init.scope/cgroup.procs"
  inits[$name]="$(head -n 1 "/sys/fs/cgroup/$name/payload/init.scope/cgroup.procs")"
  eventually 'has booted' on "$name" 'systemctl is-active --quiet multi-user.target && echo has booted'
}

# on MACHINE LINE: runs a line in the shell of an ordinary user.
on() {
  nsenter --target "${inits[$1]}" --mount --net --pid --uts --ipc env -i PATH=/usr/bin:/bin:/usr/sbin:/sbin \
    SELVEDGE_ACME_DIRECTORY=https://acme.example.com/dir runuser -u admin -- sh -c "cd && $2" </dev/null
}

pull_the_plug() { echo 1 >"/sys/fs/cgroup/$1/cgroup.kill"; }

power_cycle() {
  pull_the_plug "$1"
  eventually 'populated 0' cat "/sys/fs/cgroup/$1/cgroup.events"
  find "/sys/fs/cgroup/$1" -depth -type d -exec rmdir {} +
  power_on "$1"
}

# enrol MACHINE KIND TARGET [OPTIONS]
enrol() {
  expect "$2@" on access "sudo selvedge key create --kind $2 --target $3"
  expect 'is running' on "$1" "sudo selvedge join $(grep -om 1 "$2@[^ ]*" <<<"$said") ${4:-}"
}

# An ssh server on 198.51.100.1 that admits root with the file `key`.
start_sshd() {
  mkdir /run/sshd
  printf 'root:x:0:0::/run/sshd:/bin/sh\nsshd:x:65533:65534::/run/sshd:/bin/false\n' >passwd
  mount --bind passwd /etc/passwd
  ssh-keygen -qt ed25519 -N '' -f key
  "$TOOLS/sshd/run" -De -f /dev/null -h "$PWD/key" -o ListenAddress=198.51.100.1 -o LogLevel=verbose \
    -o StrictModes=no -o AuthorizedKeysFile="$PWD/key.pub" &>sshd.log &
}

# browse MACHINE passkey|password USER URL
browse() {
  SHOTS="$WORK/shots" nsenter --net="/run/netns/$1" "$TOOLS/playwright-core/run" "$ROOT/e2e/tests/login/accounts.js" \
    "$TOOLS/chromium/run" "$3.json" "${@:2}"
}
