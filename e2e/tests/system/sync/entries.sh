#!/bin/sh
# Functions that fill and change the directory of server.sh. Names are relative to its base.
base=dc=test,dc=example
export LDAPTLS_CACERT=ldap-ca.pem

as_admin() {
  program=$1
  shift
  "$program" -x -H ldaps://127.0.0.1 -D "cn=Administrator,cn=Users,$base" -w "$(cat password)" "$@"
}

# entry NAME LINE...
entry() {
  echo "dn: $1,$base"
  shift
  printf '%s\n' "$@" ''
}

# replace NAME ATTRIBUTE VALUE
replace() { entry "$1" 'changetype: modify' "replace: $2" "$2: $3" | as_admin ldapmodify; }

# move NAME NEW_RDN NEW_PARENT
move() { as_admin ldapmodrdn -r -s "$3,$base" "$1,$base" "$2"; }

# Ann is in `sales` only through `inner`, which is outside ou=staff and contains `sales` in turn.
fill_slapd() {
  {
    printf 'dn: %s\nobjectClass: domain\n\n' $base
    for unit in ou=staff ou=west,ou=staff ou=other; do entry $unit 'objectClass: organizationalUnit'; done
    entry cn=policy 'objectClass: device' 'objectClass: pwdPolicy' 'pwdAttribute: userPassword' 'pwdMaxAge: 1'
    for name in reader limited; do entry cn=$name 'objectClass: person' 'sn: -' "userPassword: $(cat password)"; done
    entry cn=expired 'objectClass: person' 'sn: -' "userPassword: $(cat password)" "pwdPolicySubentry: cn=policy,$base" \
      'pwdChangedTime: 20200101000000Z'
    for name in ann bob cat dan eve fay gus hal; do
      entry cn=$name,ou=staff 'objectClass: inetOrgPerson' 'objectClass: shadowAccount' 'sn: -' "uid: $name@test.example"
    done
    entry cn=sales,ou=staff 'objectClass: groupOfNames' "member: CN=Inner, OU=other,$base"
    entry cn=inner,ou=other 'objectClass: groupOfUniqueNames' "uniqueMember: cn=ann,ou=staff,$base" "uniqueMember: cn=sales,ou=staff,$base"
    # A page of other groups comes before the last one.
    for number in $(seq 500); do entry "cn=g$number,ou=other" 'objectClass: posixGroup' "gidNumber: $number"; done
    entry cn=last,ou=staff 'objectClass: posixGroup' 'gidNumber: 999' 'memberUid: bob@test.example'
  } | as_admin ldapadd -e relax >/dev/null
}

fill_dirsrv() {
  {
    printf 'dn: %s\nobjectClass: domain\naci: %s\n\n' $base '(targetattr="*")(version 3.0; acl "read"; allow (read, search) userdn="ldap:///all";)'
    entry ou=staff 'objectClass: organizationalUnit'
    entry cn=reader 'objectClass: person' 'sn: -' "userPassword: $(cat password)"
    for name in ann bob; do entry cn=$name,ou=staff 'objectClass: inetOrgPerson' 'sn: -' "uid: $name@test.example"; done
    entry cn=sales,ou=staff 'objectClass: groupOfNames' "member: cn=ann,ou=staff,$base"
  } | LDAPTLS_REQCERT=never as_admin ldapadd >/dev/null
}

fill_samba() {
  secret="unicodePwd:: $(printf '"%s"' "$(cat password)" | iconv -t UTF-16LE | base64)"
  {
    for unit in ou=staff ou=west,ou=staff ou=other; do entry $unit 'objectClass: organizationalUnit'; done
    for name in reader expired; do entry cn=$name 'objectClass: user' 'userAccountControl: 512' "$secret"; done
    for name in ann bob cat dan eve fay gus hal; do
      entry cn=$name,ou=staff 'objectClass: user' "sAMAccountName: $name" 'userAccountControl: 544'
    done
    entry cn=laptop,ou=staff 'objectClass: computer' 'userAccountControl: 4128'
    entry cn=news,ou=staff 'objectClass: group' 'groupType: 2' "member: cn=bob,ou=staff,$base"
    entry cn=inner,ou=other 'objectClass: group' "member: cn=ann,ou=staff,$base"
    entry cn=sales,ou=staff 'objectClass: group' 'sAMAccountName: sales' "member: cn=inner,ou=other,$base" "member: cn=news,ou=staff,$base"
    entry cn=inner,ou=other 'changetype: modify' 'add: member' "member: cn=sales,ou=staff,$base"
    entry cn=everyone,ou=staff 'objectClass: group' 'sAMAccountName: all' "member: cn=Domain Users,cn=Users,$base"
  } | as_admin ldapadd >/dev/null
  replace cn=expired pwdLastSet 0
}

# Adds users to Samba, and a group `large` that contains them all.
add_large_group() {
  {
    for number in $(seq "$1"); do entry "cn=u$number,ou=staff" 'objectClass: user' "sAMAccountName: u$number"; done
    entry cn=large,ou=staff 'objectClass: group' 'sAMAccountName: large' "$(seq -f "member: cn=u%g,ou=staff,$base" "$1")"
  } | as_admin ldapadd >/dev/null
}
