#!/bin/sh
# Runs a directory server for dc=test,dc=example on 127.0.0.1, with its files in the current directory.
# Only for a test's namespaces, with the server's files mounted over /usr.
#
#   server.sh slapd|samba|dirsrv
#
# TOOL_ROOT has its unpacked packages. The administrator's password is in `password`, its CA in `ldap-ca.pem`.
set -eu
exec >&2
certificate() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 "$@"; }
certificate -subj /CN=ca -keyout ldap-ca.key -out ldap-ca.pem
certificate -subj /CN=ldap -keyout ldap.key -out ldap.pem -CA ldap-ca.pem -CAkey ldap-ca.key \
  -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1

if [ "$1" = samba ]; then
  for directory in /run /var/lib /var/log; do mount -t tmpfs none "$directory"; done
  mkdir /run/samba
  samba-tool domain provision --configfile=/dev/null --targetdir=/mnt/dc --realm=TEST.EXAMPLE --domain=TEST --server-role=dc \
    --host-name=dc1 --host-ip=127.0.0.1 --adminpass="$(cat password)" --option='server services=ldap' \
    --option='vfs objects=dfs_samba4 acl_xattr xattr_tdb'
  exec samba --foreground --debug-stdout --model=single --configfile=/mnt/dc/etc/smb.conf \
    --option="tls keyfile=$PWD/ldap.key" --option="tls certfile=$PWD/ldap.pem" --option="tls cafile=$PWD/ldap-ca.pem"
fi

if [ "$1" = dirsrv ]; then
  for directory in /run /var/lib /var/log /dev/shm; do mount -t tmpfs none "$directory"; done
  mkdir /run/etc /run/work /run/lock
  mount -t overlay none -o "lowerdir=$TOOL_ROOT/etc:/etc,upperdir=/run/etc,workdir=/run/work" /etc
  # The server changes the mode of /dev/null, so it gets one of its own.
  mknod -m 666 /run/null c 1 3
  mount --bind /run/null /dev/null
  sed 's/^with_systemd.*/with_systemd = 0/' /usr/share/dirsrv/inf/defaults.inf >defaults.inf
  mount --bind defaults.inf /usr/share/dirsrv/inf/defaults.inf
  cat >dirsrv.inf <<END
[general]
full_machine_name = localhost
selinux = False
start = False
[slapd]
user = root
group = root
root_dn = cn=Administrator,cn=Users,dc=test,dc=example
root_password = $(cat password)
[backend-test]
suffix = dc=test,dc=example
END
  dscreate from-file dirsrv.inf
  # Its own certificate, which is not for 127.0.0.1.
  certutil -L -d /etc/dirsrv/slapd-localhost -n Server-Cert -a >ldap-ca.pem
  # As in releases before 2.0, and for entries that are older than the plug-in.
  sed -i '/^dn: cn=entryuuid,cn=plugins/I,/^$/s/^\(nsslapd-pluginEnabled:\) on/\1 off/I' /etc/dirsrv/slapd-localhost/dse.ldif
  touch dirsrv-created
  exec ns-slapd -D /etc/dirsrv/slapd-localhost -d 16384
fi

mkdir /mnt/slapd
for schema in core cosine inetorgperson nis; do echo "include $TOOL_ROOT/etc/ldap/schema/$schema.schema"; done >slapd.conf
cat >>slapd.conf <<END
modulepath /usr/lib/ldap
moduleload back_mdb
moduleload ppolicy
moduleload refint
TLSCertificateFile $PWD/ldap.pem
TLSCertificateKeyFile $PWD/ldap.key
security tls=1
database mdb
directory /mnt/slapd
maxsize 104857600
suffix dc=test,dc=example
rootdn cn=Administrator,cn=Users,dc=test,dc=example
rootpw $(cat password)
limits dn.exact=cn=reader,dc=test,dc=example size.prtotal=unlimited
limits dn.exact=cn=limited,dc=test,dc=example size=5
overlay ppolicy
overlay refint
refint_attributes member uniqueMember
END
exec slapd -f slapd.conf -d none -h 'ldap://127.0.0.1 ldaps://127.0.0.1'
