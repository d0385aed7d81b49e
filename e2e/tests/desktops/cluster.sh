#!/usr/bin/env bash
# Runs a cluster on localhost:8443 that publishes http://shop.internal:8080, for a client on the host of this WSL machine.
#
#   cluster.sh PROGRAM CODE_FILE
#
# Writes an enrolment code to CODE_FILE once the cluster is ready, and runs until it is stopped.
set -euo pipefail

code_file="$(realpath "$2")"
work="$(mktemp -d)"
install "$1" "$work/selvedge"
cd "$work"
export PATH="$work:$PATH" SELVEDGE_HOME="$work/home"
trap 'jobs -p | xargs -r kill; wait; rm -rf "$work"' EXIT

cat >broker.toml <<TOML
data_dir = "$work/broker"
name = "broker"
region = "frankfurt"
host = "localhost"
listen = "127.0.0.1:8443"
TOML
cat >connector.toml <<TOML
state = "$work/connector"
allow = ["127.0.0.1"]
hosts = { "shop.internal" = "127.0.0.1" }
TOML
field() { python3 -c 'import json, sys; print(json.load(sys.stdin)[sys.argv[1]])' "$1"; }

selvedge cluster init --config broker.toml --trust-domain desktops.test --root-key-out root.key --json >init.json
selvedge broker --config broker.toml >broker.out &
timeout 60 sh -c 'until grep -q svt_ broker.out; do sleep 1; done'
grep -o 'svt_.*' broker.out |
  selvedge context create test --pin "$(field pin <init.json)" --token - --endpoint https://localhost:8443
timeout 60 sh -c 'until selvedge whoami; do sleep 1; done'
selvedge apply -f - <<YAML
{kind: Region, name: frankfurt}
---
{kind: ConnectorGroup, name: here, region: frankfurt}
YAML
selvedge user create ann@desktops.test >/dev/null
selvedge app create shop.internal:8080 --user ann@desktops.test | grep -o 'connector@[^ ]*' |
  selvedge connector enrol --secret - --name connector --state connector
selvedge connector run --config connector.toml &
mkdir shop
printf shop >shop/index.html
python3 -m http.server --bind 127.0.0.1 --directory shop 8080 &
selvedge code create --user ann@desktops.test --json | field secret >"$code_file.partial"
mv "$code_file.partial" "$code_file"
wait -n
