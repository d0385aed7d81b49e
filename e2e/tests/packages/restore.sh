# Loses a one-server installation, restores it on another machine, and renames that. Needs only the program.
# shellcheck shell=bash source-path=SCRIPTDIR
. "$ROOT/e2e/tests/packages/common.sh"
. "$ROOT/e2e/tests/packages/machines.sh"
mkdir -p "$WORK/restore"
cd "$WORK/restore"

start_network
start_authority
for name in access iad-1; do
  boot $name
  echo '127.0.1.1 server' >>$name/root/etc/hosts
  install "$PROGRAM" $name/root/usr/local/bin/selvedge
  # A debug build links RocksDB dynamically.
  ldd "$PROGRAM" | awk '$3 ~ /rocksdb/ { print $3 }' | xargs -r cp -t $name/root/usr/local/lib
  on $name 'sudo ldconfig && sudo hostname server'
done
setup='sudo selvedge setup access.example.com --connector 10.20.0.0/16'
expect 'got the certificate' on access "$setup"
# A file that the configuration names, and that only the backup brings to the new machine.
cp acme.crt access/root/etc/selvedge/acme.crt
sed -i '/^\[acme\]/a ca = "/etc/selvedge/acme.crt"' access/root/etc/selvedge/broker.toml
on access 'sudo systemctl restart selvedge-broker'
eventually Z- on access 'sudo selvedge backup create'
backups=(access/root/var/lib/selvedge/backups/*.backup)
cp "${backups[-1]}" iad-1/root/home/admin/last.backup
cp access/root/etc/selvedge/recovery.key iad-1/root/home/admin/
pull_the_plug access

for file in hosts iad-1/root/etc/hosts; do
  moved="$(sed 's/.* access.example.com/198.51.100.12 access.example.com/' $file)"
  echo "$moved" >$file
done
expect /login/invitation on iad-1 'umask 077 && sudo selvedge setup --restore last.backup --recovery-key recovery.key'
on iad-1 "$(grep '^sudo selvedge cluster release' <<<"$said")"
expect selvedge-broker on iad-1 'stat -c %U /etc/selvedge/restored-*'
eventually Z- on iad-1 'sudo selvedge backup create'
eventually 'Connect this machine' on iad-1 'curl -sS --max-time 5 https://access.example.com/download'
expect /login/invitation on iad-1 'sudo selvedge cluster recover-owner'
echo "ok   a restored server serves, writes backups and answers on its local socket"

expect 'selvedge-connector.service is running' on iad-1 "$setup"
[[ $(on iad-1 'sudo selvedge connector list' | grep -cw server) == 1 ]] || fail "the lost server's connector is still listed"
echo "ok   its connector replaces the lost one"

sed -i 's/access.example.com/iad-1.example.com/' iad-1/root/etc/selvedge/broker.toml iad-1/root/etc/hosts
on iad-1 'sudo systemctl restart selvedge-broker'
eventually 'cluster recover-owner' on iad-1 'sudo selvedge user list'
expect 'https://iad-1.example.com/console' on iad-1 'sudo selvedge setup iad-1.example.com'
echo "ok   setup follows a new name"
