# Makes the update of a connector go wrong in many ways. Each must leave it working on its old version, and say why.
# shellcheck shell=bash source-path=SCRIPTDIR
. "$ROOT/e2e/tests/packages/releases.sh"

# Passes for a build until it is started as a service.
cat >broken <<'END'
#!/bin/sh
[ "$1" = --version ] && echo selvedge 1.1.0
END
release 0.9.0 broken
release 1.0.0
release 1.1.0 broken
SELVEDGE_RELEASE_KEYS="$PWD/other-keys" release 1.2.0 broken
release 1.3.0 broken
printf '?' | dd of=releases/1.3.0/selvedge_1.3.0_amd64.deb conv=notrunc status=none
release 2.0.0

start_cluster 2.0.0
provision office 1.0.0
enrol office connector office '--allow 198.51.100.1'
add_laptop laptop 1.0.0
has_access laptop
# apt refuses all work while a dependency of any package is missing.
printf '%s\n' 'Package: unrelated' 'Version: 1' 'Architecture: all' 'Maintainer: nobody' 'Description: broken' 'Depends: missing' |
  install -Dm 644 /dev/stdin unrelated/DEBIAN/control
dpkg-deb --build unrelated office/root/unrelated.deb >/dev/null
must office 'sudo dpkg --force-depends --install /unrelated.deb'
for version in 0.9.0 1.1.0 1.2.0 1.3.0 2.0.0; do publish $version; done
ip netns exec access node -e 'require("http").createServer((request, answer) =>
  request.on("end", () => answer.end()).pipe(process.stdout)).listen(8000, "127.0.0.1")' >alerts.log &
eventually created on access 'echo http://127.0.0.1:8000/ | sudo selvedge channel create ops --type webhook --url-file -'
eventually accepted admin channel test ops

inbox=/var/lib/selvedge-connector/update
installer=/var/lib/selvedge-update

result() { "$TOOLS/jq/run" --raw-output '"\(.stage): \(.reason)"' "office/root$installer/result"; }

# survives FAULT: ends a case, whose reason was the last output.
survives() {
  local reason=$said
  runs office connector 1.0.0
  has_access laptop
  must access 'sudo selvedge update off'
  echo "ok   $1: ${reason##*$'\n'}"
}

# refused VERSION REASON: the command that starts the rollout fails.
refused() {
  if said="$(admin update start "$1" --group connectors/office 2>&1)"; then fail "version $1 is accepted: $said"; fi
  [[ $said == *"$2"* ]] || fail "the reason is not \`$2\`: $said"
}

# request VERSION REASON: hands a release straight to the installer, which must not rely on the service's checks.
request() {
  cp "releases/$1"/selvedge_* "office/root$inbox/"
  echo "{\"version\": \"$1\", \"attempt\": $(date +%s%3N)}" >"office/root$inbox/next"
  must office "sudo chown -R selvedge $inbox && sudo mv $inbox/next $inbox/request"
  eventually "$2" result
}

start() { must access 'sudo selvedge update start 2.0.0 --group connectors/office --detach'; }

# Returns while the new build is on trial.
start_trial() {
  configure_updates office 'stable_s = 100' 'ready_timeout_s = 200'
  start
  eventually '2.0.0 updating' shown office
}

# block RULE: adds a firewall rule for what the connector sends.
block() { ip netns exec office nft "table inet fault { chain out { type filter hook output priority 0; $1; }; }"; }
unblock() { ip netns exec office nft delete table inet fault; }

refused 1.3.0 'does not match the hash'
request 1.3.0 'does not match the hash'
survives 'a changed byte'

refused 1.2.0 'does not trust'
request 1.2.0 'does not trust'
survives 'a wrong key'

refused 0.9.0 older
request 0.9.0 'not newer'
survives 'an older version'

block 'tcp dport 443 ct reply bytes > 2000000 reject with tcp reset'
start
eventually 'cannot download' shown office
survives 'a cut download'
unblock

must office "sudo mount -t tmpfs -o size=4m,mode=755 full $installer"
refused 2.0.0 'not enough disk space'
expect 'not enough disk space' shown office
survives 'a full disk'
must office "sudo umount --lazy $installer"

refused 1.1.0 'did not start'
eventually 'failed to update' admin health
PATIENCE_S=240 eventually 'failed to update' cat alerts.log
expect failed shown office
survives 'a build that does not start, with an alert'

start_trial
must office 'sudo systemctl kill --signal KILL selvedge-update.service'
eventually interrupted shown office
survives 'a kill during the switch'

start_trial
power_cycle office
eventually interrupted shown office
survives 'a power cut during the switch'

# Only the new build finds the application unreachable.
apply <<<"{kind: Segment, name: build, hosts: [build.internal], tcp: ['22'], connector_groups: [office]}"
eventually build.internal:22 cat "office/root$inbox/reached"
configure_updates office 'stable_s = 30' 'ready_timeout_s = 30'
start
eventually '2.0.0 updating' shown office
block 'tcp dport 22 reject with tcp reset'
eventually 'selvedge 1.0.0' on office 'selvedge --version'
unblock
eventually 'cannot reach 1 of the 1 destinations' shown office
survives 'a build that reaches no application'

# The installer waits at this gate until the broker is out of reach.
gate=office/root/etc/systemd/system/selvedge-update.service.d/gate.conf
printf '[Service]\nExecStartPre=sh -c "until test -e /open; do sleep 0.1; done"\n' | install -Dm 644 /dev/stdin $gate
must office 'sudo systemctl daemon-reload'
configure_updates office 'stable_s = 2' 'ready_timeout_s = 15'
start
eventually start-pre on office 'systemctl show --property SubState selvedge-update.service'
block 'tcp dport 443 tcp flags & syn == syn drop'
touch office/root/open
PATIENCE_S=240 eventually postponed result
unblock
survives 'an unreachable broker is not a failure'

configure_updates office 'stable_s = 2'
echo 'pre-invoke=test -e /committing || { touch /committing; sleep infinity; }' >office/root/etc/dpkg/dpkg.cfg.d/gate
start
eventually committing ls office/root
power_cycle office
eventually '2.0.0 current' shown office
runs office connector 2.0.0
has_access laptop
echo "ok   after a power cut during the commit, the same machine completes its update"
