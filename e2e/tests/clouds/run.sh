# Started by scripts/test-clouds.
# shellcheck shell=bash source-path=SCRIPTDIR
. "$ROOT/e2e/tests/packages/common.sh"
. "$ROOT/e2e/tests/packages/machines.sh"
cd "$WORK"
export PATH="$TOOLS/jq:$PATH"
step() { echo "clouds: $1 (at $SECONDS s)"; }

start_network
start_authority
. "$ROOT/e2e/tests/clouds/modules.sh"
. "$ROOT/e2e/tests/clouds/machines.sh"
step passed
