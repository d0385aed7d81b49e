# Updates a fleet of the latest release to this version, and finalises the upgrade, while a laptop uses ssh.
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
start_transfer desktop

publish "$new"
for name in "${!inits[@]}"; do eventually "$old" shown "$name"; done
admin update start "$new"
for name in access iad-1 sin-1; do runs $name broker "$new"; done
for name in office branch; do runs $name connector "$new"; done
runs laptop client "$new"
runs desktop client "$old"
has_access laptop
echo "ok   $RELEASED_COMMIT updates itself to $new"

admin cluster finalise
has_access laptop
has_access desktop
end_transfer
echo "ok   an ssh session lives through the update and its finalising"

eventually "$new current" shown desktop
runs desktop client "$new"
has_access desktop
eventually healthy admin health
echo "ok   the last laptop follows, and the cluster is healthy"
