# Updates three brokers, two connectors and a laptop with one command, while another laptop uses ssh.
# shellcheck shell=bash source-path=SCRIPTDIR
. "$ROOT/e2e/tests/packages/releases.sh"

release 1.9.0
release 1.10.0
start_cluster 1.9.0
add_servers 1.9.0
for name in laptop desktop; do
  add_laptop $name 1.9.0
  has_access $name
done

start_transfer desktop

publish 1.10.0
for name in "${!inits[@]}"; do eventually 1.9.0 shown "$name"; done
touch begun
begun=$SECONDS
admin update start 1.10.0
took=$((SECONDS - begun))
for name in access iad-1 sin-1; do runs $name broker 1.10.0; done
for name in office branch; do runs $name connector 1.10.0; done
runs laptop client 1.10.0
has_access laptop
on laptop 'curl -fsS --insecure https://sin-1.example.com/download/selvedge_1.10.0_amd64.deb' | cmp - releases/1.10.0/*.deb
echo "ok   one command updates the fleet in $took s"

# Prints when the installer of each machine first and last logged, in order of time.
installations() {
  for name in "$@"; do
    on "$name" 'sudo journalctl --quiet --output short-unix _SYSTEMD_UNIT=selvedge-update.service' | sed -n "s/ .*/ $name/; 1p; \$p"
  done | sort -n
}
order="$(installations access iad-1 sin-1 office branch | cut -d ' ' -f 2 | uniq | xargs)"
[[ $order =~ ^((access|iad-1|sin-1) ){3}(office branch|branch office)$ ]] || fail "installations overlap or are out of order: $order"
expect .backup find {access,iad-1,sin-1}/root/var/lib/selvedge -name '*.backup' -newer begun
echo "ok   a backup, then one server at a time: $order"

runs desktop client 1.9.0
end_transfer
echo "ok   an ssh session lives through it"

eventually '1.10.0 current' shown desktop
runs desktop client 1.10.0
has_access desktop
eventually healthy admin health
echo "ok   its laptop updates once it is idle"
