# Upgrades, restarts and stops a lone connector while ssh and UDP use it. Needs only the program.
# shellcheck shell=bash source-path=SCRIPTDIR
. "$ROOT/e2e/tests/packages/common.sh"
. "$ROOT/e2e/tests/packages/machines.sh"
mkdir -p "$WORK/handover"
cd "$WORK/handover"

# The package's program, units and scripts, without what makes `make dist` slow.
install -Ds "$PROGRAM" package/usr/bin/selvedge
install -Dm 644 -t package/usr/lib/systemd/system "$ROOT"/deploy/systemd/*.service
sed -i 's|/usr/local/bin/|/usr/bin/|' package/usr/lib/systemd/system/*
install -Dm 644 "$ROOT/deploy/packages/sysusers.conf" package/usr/lib/sysusers.d/selvedge.conf
install -D "$ROOT/deploy/packages/after-install.sh" package/DEBIAN/postinst
install -D "$ROOT/deploy/packages/before-removal.sh" package/DEBIAN/prerm
# A debug build links RocksDB dynamically.
ldd "$PROGRAM" | awk '$3 ~ /rocksdb/ { print $3 }' | xargs -r cp -t package/usr/lib

# install_version MACHINE VERSION
install_version() {
  printf 'Package: selvedge\nVersion: %s\nArchitecture: amd64\nMaintainer: test\nDescription: test\n' "$2" >package/DEBIAN/control
  dpkg-deb -Znone --build package "$1/root/tmp.deb" >/dev/null
  on "$1" 'sudo dpkg --force-unsafe-io --install /tmp.deb && sudo rm /tmp.deb' &>dpkg.log || fail "$(cat dpkg.log)"
}

start_network
start_authority
for name in access office laptop; do
  # As on a real machine, root may change the settings of its own network.
  SYSTEMD_NSPAWN_API_VFS_WRITABLE=network boot $name
  install_version $name 1
done

echo '198.51.100.1 build.internal' >>office/root/etc/hosts
start_sshd
probe="$ROOT/e2e/tests/packages/handover.py"
python3 "$probe" serve 198.51.100.1 &

expect 'got the certificate' on access 'sudo selvedge setup access.example.com'
cat >access/root/home/admin/build.yaml <<'END'
{kind: ConnectorGroup, name: office, region: default}
---
{kind: Segment, name: build, hosts: [build.internal], tcp: ['22', '7'], udp: ['7'], connector_groups: [office], health_checks: never}
---
{kind: Policy, name: build, allow: {workloads: [ci], segments: [build]}}
END
on access 'sudo selvedge workload create ci && sudo selvedge apply -f build.yaml' >/dev/null
# The kernel's default, which some distributions change.
ip netns exec office sh -c 'echo 1 0 >/proc/sys/net/ipv4/ping_group_range'
enrol office connector office '--allow 198.51.100.1'
group="$(on office 'id -g selvedge')"
expect "$group"$'\t'"$group" on office 'cat /proc/sys/net/ipv4/ping_group_range'
echo "ok   the unit lets only the connector's group open ping sockets"
enrol laptop workload ci
eventually STREAM on laptop 'getent ahostsv4 build.internal'
address=${said%% *}
laptop() { nsenter --net=/run/netns/laptop timeout 120 "$@"; }
remote() { laptop ssh -F /dev/null -i key -o BatchMode=yes -o LogLevel=error -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null "root@$address" "$@"; }
# The reasons of the closing records for a port, one on each line.
endings() { on access 'sudo selvedge audit show --json' | python3 "$probe" endings "$1"; }

until [[ -e enough ]]; do head -c 256K /dev/urandom && sleep 0.05; done | tee sent | remote cat >received &
transfer=$!
laptop python3 "$probe" use "$address" >probe.log &
probing=$!
eventually started cat probe.log
eventually received find received -size +1M

install_version office 2
eventually 'taking sessions over' on office 'sudo journalctl --unit selvedge-connector'
# The second restart may find sessions that have not resumed yet.
on office 'sudo systemctl restart selvedge-connector && sudo systemctl restart selvedge-connector'
expect NFileDescriptorStore=0 on office 'systemctl show --property NFileDescriptorStore selvedge-connector'
touch enough
wait $transfer || fail "ssh was cut"
wait $probing || fail "a session was cut, refused or paused for too long"
[[ $(sha256sum <sent) == "$(sha256sum <received)" ]] || fail "the transfer is damaged"
eventually why= endings 22
[[ $(wc -l <<<"$said") == 1 ]] || fail "the session has several closing records: $said"
echo "ok   sessions survive an upgrade and two restarts: $(tail -n 1 probe.log)"

sed -i '1i drain_ms = 500' office/root/etc/selvedge/connector.toml
on office 'sudo systemctl reload selvedge-connector'
eventually 'configuration reloaded' on office 'sudo journalctl --unit selvedge-connector'
remote 'echo started && sleep 100' &>stopped.log &
eventually started cat stopped.log
on office 'sudo systemctl stop selvedge-connector'
status=0
wait $! || status=$?
((status == 255)) || fail "ssh has exited with $status, not with an error of its connection"
eventually 'Connection reset by peer' cat sshd.log
eventually why=connector_draining endings 22
echo "ok   a stop resets both sides, and records why"
