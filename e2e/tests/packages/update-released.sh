# Upgrades a fleet of 0.5.0 while a laptop uses ssh: `update` harms nothing and names the step for brokers, then updates the rest.
# shellcheck shell=bash source-path=SCRIPTDIR
. "$ROOT/e2e/tests/packages/releases.sh"

# The release's own units and installation scripts.
mkdir source
git -C "$ROOT" archive "$RELEASED_COMMIT" scripts deploy Cargo.toml | tar -C source -xf -
old="$("$RELEASED" --version | cut -d ' ' -f 2)"
new="$("$PROGRAM" --version | cut -d ' ' -f 2)"
SELVEDGE_TARGET_DIR="${TOOLS%/*}" source/scripts/dist-package "releases/$old" "$old" amd64 "$RELEASED" "$RELEASED"
release "$new"

start_cluster "$old"
add_servers "$old"
for name in laptop desktop; do
  add_laptop $name "$old"
  has_access $name
done
# Installing a large package on three stopped brokers takes longer than the default reconnect grace period.
apply <<<"{kind: Segment, name: build, hosts: [build.internal], tcp: ['22'], connector_groups: [office], health_checks: never, hold_s: 900}"
start_transfer desktop

publish "$new"
for name in "${!inits[@]}"; do eventually "$old" shown "$name"; done
brokers=(access iad-1 sin-1)
cluster_version() { admin cluster status --json | "$TOOLS/jq/run" --raw-output '"version \(.version)."'; }

if said="$(admin update start "$new" 2>&1)"; then fail "a broker was updated next to older ones: $said"; fi
[[ $said == *'stop all brokers'* ]] || fail "the failure does not name the step: $said"
for name in "${brokers[@]}"; do runs "$name" broker "$old"; done
for name in office branch; do runs $name connector "$old"; done
eventually 'version 5.' cluster_version
eventually bob@example.com admin user create bob@example.com
has_access laptop
echo "ok   \`update\` of $RELEASED_COMMIT changes nothing, and names the step"

admin update off
for name in "${brokers[@]}"; do must "$name" 'sudo systemctl stop selvedge-broker'; done
for name in "${brokers[@]}"; do
  cp "releases/$new/selvedge_${new}_amd64.deb" "$name/root/package"
  must "$name" 'sudo dpkg --force-unsafe-io --install /package && sudo rm /package'
done
# A broker becomes ready only together with the others.
for name in "${brokers[@]}"; do must "$name" 'sudo systemctl start --no-block selvedge-broker'; done
for name in "${brokers[@]}"; do runs "$name" broker "$new"; done
eventually 'version 6.' cluster_version
expect bob@example.com admin user list
has_access laptop
echo "ok   stopped brokers start with $new, and serve the machines of $old"

for name in office branch laptop; do eventually "$old" shown "$name"; done
admin update start "$new"
for name in office branch; do runs $name connector "$new"; done
runs laptop client "$new"
runs desktop client "$old"
has_access laptop
has_access desktop
end_transfer
echo "ok   \`update\` moves the other machines on, and an ssh session lives through all of it"

eventually "$new current" shown desktop
runs desktop client "$new"
has_access desktop
eventually healthy admin health
echo "ok   the last laptop follows, and the cluster is healthy"
