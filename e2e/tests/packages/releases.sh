# Shared by the tests of updates: one program as several signed releases, and machines that run them.
# shellcheck shell=bash source-path=SCRIPTDIR
. "$ROOT/e2e/tests/packages/common.sh"
. "$ROOT/e2e/tests/packages/machines.sh"
part="$WORK/$(basename "$0" .sh)"
mkdir -p "$part"
cd "$part"
export SELVEDGE_RELEASE_KEYS="$part/keys" QUICK=deb SYSTEMD_NSPAWN_API_VFS_WRITABLE=network
addresses+=([branch]=22 [desktop]=33)
install -s "$PROGRAM" program

# Keeps the journals. The machines' disks, which are large, stay only after a failure.
finish() {
  local status=$? name
  for name in "${!inits[@]}"; do
    on "$name" "sudo journalctl --unit 'selvedge-*'" &>"$name.journal" || true
  done
  if ((status == 0)); then
    for name in "${!inits[@]}"; do
      pull_the_plug "$name"
      eventually 'populated 0' cat "/sys/fs/cgroup/$name/cgroup.events"
    done
    rm -rf ./*/changes releases program
  else
    admin update >&2 || true
    echo "the machines' journals are in $part" >&2
  fi
}
trap finish EXIT

# release VERSION [PROGRAM]: packages and signs it in releases/VERSION.
release() {
  "$ROOT/scripts/dist-package" "releases/$1" "$1" amd64 "${2:-program}" program
  "$ROOT/scripts/dist-sign" "releases/$1" "$1"
}

# Copies a release to the first broker only.
publish() { install -m 644 "releases/$1"/* access/root/srv/selvedge/; }

# must MACHINE LINE: shows the output only after a failure.
must() { said="$(on "$@" 2>&1)" || fail "\`$2\` on $1: $said"; }

admin() { on access "sudo timeout 900 selvedge $*"; }

# provision MACHINE VERSION [deb|rpm|tar.gz]
provision() {
  local format=${3:-deb} binary
  boot "$1"
  echo '198.51.100.1 build.internal' >>"$1/root/etc/hosts"
  # A debug build links RocksDB dynamically.
  for binary in ${RELEASED:+"$RELEASED"} "$PROGRAM"; do
    ldd "$binary" | awk '$3 ~ /^\// && $3 !~ /^(\/usr)?\/lib/ { print $3 }' | xargs -r cp -t "$1/root/usr/lib"
  done
  cp "releases/$2/selvedge_$2_amd64.$format" "$1/root/package"
  case $format in
  deb) must "$1" 'sudo dpkg --force-unsafe-io --install /package' ;;
  rpm)
    prepare_rpm "$1"
    must "$1" 'sudo rpm --install /package'
    ;;
  tar.gz) must "$1" 'sudo tar -xzf /package -C /usr/local --strip-components 1' ;;
  esac
  rm "$1/root/package"
  mkdir -p "$1/root/etc/selvedge"
  configure_updates "$1" 'stable_s = 2'
}

# Gives a Debian machine an RPM database with what the package requires.
prepare_rpm() {
  local to="$1/root"
  install -Dm 644 /dev/stdin "$to/etc/rpm/macros" <<<'%_dbpath /var/lib/rpm'
  {
    printf 'name: base\narch: all\nversion: 1.0.0\nprovides:\n'
    on "$1" 'sudo rpm --query --requires --package /package' | sed '/^rpmlib/d; s/^/- /'
  } >base.yaml
  "$TOOLS/nfpm/run" package --config base.yaml --target "$to/base.rpm" >/dev/null
  must "$1" 'sudo rpm --install /base.rpm'
}

# configure_updates MACHINE LINE...
configure_updates() { printf '%s\n' "${@:2}" >"$1/root/etc/selvedge/update.toml"; }

# start_cluster VERSION [OPTIONS]: one broker, and an ssh server that Ann may reach through the connector group `office`.
start_cluster() {
  start_network
  start_authority
  start_sshd
  provision access "$1"
  expect 'got the certificate' on access "sudo selvedge setup access.example.com ${2:-}"
  admin user create ann@example.com --group staff &>/dev/null
  apply <<'END'
{kind: ConnectorGroup, name: office, region: default}
---
{kind: Segment, name: build, hosts: [build.internal], tcp: ['22'], connector_groups: [office], health_checks: never}
---
{kind: Policy, name: build, allow: {groups: [staff], segments: [build]}}
END
}

# add_servers VERSION: two more brokers, and two connectors.
add_servers() {
  local name
  for name in iad-1 sin-1; do
    provision $name "$1"
    expect broker@ admin key create --kind broker
    must $name "sudo selvedge join $(grep -om 1 'broker@[^ ]*' <<<"$said") --host $name.example.com"
  done
  for name in office branch; do
    provision $name "$1"
    enrol $name connector office '--allow 198.51.100.1'
  done
}

apply() {
  cat >access/root/objects.yaml
  must access 'sudo selvedge apply -f /objects.yaml'
}

# add_laptop MACHINE VERSION
add_laptop() {
  provision "$@"
  # The name must lead through the client.
  cp hosts "$1/root/etc/hosts"
  enrol "$1" device ann@example.com
}

# remote LAPTOP COMMAND: runs it over ssh.
remote() {
  local answer
  answer="$(on "$1" 'getent ahostsv4 build.internal')" || return
  nsenter --net="/run/netns/$1" ssh -F /dev/null -i key -o BatchMode=yes -o ConnectTimeout=20 -o LogLevel=error \
    -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null "root@${answer%% *}" "$2"
}

has_access() { eventually 'logged in' remote "$1" 'echo logged in' </dev/null; }

# start_transfer LAPTOP: keeps sending random bytes through one ssh session, which returns them.
start_transfer() {
  until [[ -e enough ]]; do head -c 16K /dev/urandom && sleep 0.2; done | tee sent | remote "$1" cat >received &
  transfer=$!
  eventually received find received -size +32k
}

end_transfer() {
  touch enough
  wait "$transfer" || fail "ssh was cut"
  cmp sent received || fail "the transfer is damaged"
}

# status FILTER: applies a jq filter to `selvedge update`.
status() { admin update --json | "$TOOLS/jq/run" --raw-output "$1"; }

# Prints the version, state and details that the cluster shows for a machine.
shown() { status ".machines[] | select(.name == \"$1\") | \"\(.version) \(.state) \(.detail)\""; }

# runs MACHINE ROLE VERSION [deb|rpm|tar.gz]: the process, the file and the package manager agree on the version.
runs() {
  eventually idle on "$1" 'sudo test -e /var/lib/selvedge-update/work/journal || echo idle'
  eventually "selvedge $3" on "$1" "sudo /proc/\$(systemctl show --property MainPID --value selvedge-$2)/exe --version"
  expect "selvedge $3" on "$1" 'sudo selvedge --version'
  case ${4:-deb} in
  deb)
    expect "installed $3" on "$1" "dpkg-query --show --showformat '\${Status} \${Version}' selvedge"
    must "$1" 'sudo dpkg --verify selvedge && sudo dpkg --audit'
    [[ -z $said ]] || fail "dpkg disagrees with the files of $1: $said"
    ;;
  rpm)
    expect "selvedge-$3-" on "$1" 'sudo rpm --query selvedge'
    must "$1" 'sudo rpm --verify selvedge'
    ;;
  esac
}
