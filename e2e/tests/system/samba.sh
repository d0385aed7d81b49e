#!/bin/sh
# Runs a domain controller for `ad.internal` at 10.1.0.5, and creates /mnt/dc/ready once it has its records.
# Only for a test's namespaces, with Samba's files mounted over /usr. The argument is the administrator's password.
set -eu
exec >&2
for directory in /run /var/lib /var/log; do mount -t tmpfs none "$directory"; done
mkdir /run/samba
samba-tool domain provision --configfile=/dev/null --targetdir=/mnt/dc --realm=AD.INTERNAL --domain=AD --server-role=dc \
  --host-name=dc1 --host-ip=10.1.0.5 --adminpass="$1" --option='server services=ldap cldap kdc dns rpc' \
  --option='vfs objects=dfs_samba4 acl_xattr xattr_tdb'
export SMB_CONF_PATH=/mnt/dc/etc/smb.conf
sed -i 's/dns forwarder.*/tls enabled = no/' "$SMB_CONF_PATH"
samba-tool spn add ldap/dc1.ad.internal 'DC1$'
samba --foreground --debug-stdout --model=single --configfile="$SMB_CONF_PATH" &
user="--username=Administrator%$1"
until samba-tool dns zonecreate 10.1.0.5 1.10.in-addr.arpa "$user"; do kill -0 $!; done
samba-tool dns add 10.1.0.5 1.10.in-addr.arpa 5.0 PTR dc1.ad.internal "$user"
samba-tool dns add 10.1.0.5 ad.internal directory CNAME dc1.ad.internal "$user"
touch /mnt/dc/ready
wait
