# An arm64 broker and connector under QEMU carry the session of a native client.
# shellcheck shell=bash source-path=SCRIPTDIR
. "$ROOT/e2e/tests/packages/common.sh"
mkdir -p "$WORK/arm64"
cd "$WORK/arm64"
export SELVEDGE_HOME="$PWD/home"

secret() { "$@" | sed -n 's/^secret *//p'; }
arm() { "$TOOLS/qemu-aarch64/run" -L "$TOOLS/glibc-arm64/root/usr/aarch64-linux-gnu" "$ARM64_PROGRAM" "$@"; }
selvedge() { "$PROGRAM" "$@"; }

check_libraries "$ARM64_PROGRAM"
printf '%s\n' "data_dir = '$PWD/data'" "name = 'one'" "region = 'frankfurt'" "host = 'localhost'" \
  "listen = '127.0.0.1:8443'" >broker.toml
arm cluster init --trust-domain example.com --root-key-out root.key --config broker.toml >init.log
arm broker --config broker.toml &>broker.log &
eventually svt_ cat broker.log
SELVEDGE_PIN="$(sed -n 's/^pin *//p' init.log)" SELVEDGE_TOKEN="$(grep -o 'svt_[^ ]*' broker.log)"
export SELVEDGE_PIN SELVEDGE_TOKEN SELVEDGE_ENDPOINT=https://127.0.0.1:8443
ip address add 10.20.0.10/32 dev lo
serve_wiki 10.20.0.10
selvedge user create ann >/dev/null
selvedge app create 10.20.0.10:8080 --user ann >/dev/null
secret selvedge key create --kind connector --target default |
  arm connector enrol --web 127.0.0.1:8443 --secret - --name arm --state connector >/dev/null
printf '%s\n' "state = '$PWD/connector'" "allow = ['10.20.0.10:8080']" >connector.toml
arm connector run --config connector.toml 2>connector.log &
secret selvedge code create --user ann | selvedge client enrol --web 127.0.0.1:8443 --code - >/dev/null
selvedge client connect 10.20.0.10:8080 --listen 8081 2>client.log &
eventually 'the wiki' curl -sS --max-time 10 127.0.0.1:8081
echo "ok   the arm64 broker and connector carry a session"
