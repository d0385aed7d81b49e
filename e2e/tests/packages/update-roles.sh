# Updates a one-server installation, and a gateway, a portal and an agent that were installed from an RPM and a tarball.
# shellcheck shell=bash source-path=SCRIPTDIR
. "$ROOT/e2e/tests/packages/releases.sh"

DEBIAN=$DEBIAN-server
QUICK='deb rpm tar.gz'
release 1.0.0
release 1.1.0
start_cluster 1.0.0 '--connector 10.20.0.0/16'
apply <<'END'
{kind: Site, name: plant}
---
{kind: PortalGroup, name: partners, hostname: apps.example.com}
END
provision office 1.0.0 rpm
ip -n office link add lan type veth peer name workloads
ip -n office address add 10.30.0.1/24 dev lan
ip -n office link set lan up
enrol office gateway plant '--interface lan'
provision branch 1.0.0 tar.gz
enrol branch portal partners '--acme https://acme.example.com/dir'
enrol branch connector office '--allow 198.51.100.1'
provision desktop 1.0.0
enrol desktop agent plant
provision stranger 1.0.0
configure_updates stranger 'enabled = false'
enrol stranger connector office '--allow 198.51.100.1'

python3 -m http.server --bind 198.51.100.1 --directory releases 8000 &>source.log &
eventually 1.1.0 curl -sS http://198.51.100.1:8000/
for name in "${!inits[@]}"; do eventually 1.0.0 shown "$name"; done
admin update start 1.1.0 --from 'http://198.51.100.1:8000/{version}'
runs access broker 1.1.0
runs access connector 1.1.0
echo "ok   a lone broker updates from a URL, with its connector"

runs office gateway 1.1.0 rpm
runs branch portal 1.1.0 tar.gz
runs branch connector 1.1.0 tar.gz
runs desktop agent 1.1.0
echo "ok   a gateway from an RPM, a portal and a connector from one tarball, and an agent"

runs stranger connector 1.0.0
expect update.toml shown stranger
echo "ok   a machine that has turned updates off keeps its version, and blocks nothing"
