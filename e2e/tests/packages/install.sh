# Follows docs/how-to/install.md word for word, then loses a broker, upgrades the packages and removes them.
# shellcheck shell=bash source-path=SCRIPTDIR
. "$ROOT/e2e/tests/packages/common.sh"
. "$ROOT/e2e/tests/packages/machines.sh"
mkdir -p "$WORK/install" "$WORK/shots"
cd "$WORK/install"

start_network
start_authority
for name in "${!addresses[@]}"; do boot "$name"; done
cp -r "$PACKAGES"/* access/root/home/admin/
# The application is on a network that only the office has.
ip link add apps type veth peer name eth1 netns office
ip address add 10.20.0.10/24 dev apps
ip -n office address add 10.20.0.2/24 dev eth1
ip link set apps up
ip -n office link set eth1 up
echo '10.20.0.10 wiki.internal' >>office/root/etc/hosts
serve_wiki 10.20.0.10

# sign_in MACHINE LINE passkey|password USER: runs a line that waits until somebody has used its link.
sign_in() {
  : >"$1.log"
  on "$1" "$2" &>>"$1.log" &
  eventually '/login?request=' cat "$1.log"
  browse "$1" "$3" "$4" "$(grep -o 'https://.*/login?request=.*' "$1.log")" && wait $!
}

commands=0 token='' link='' counted=''
while IFS='|' read -r machine line; do
  echo "$machine\$ $line"
  [[ $line == *selvedge_* || $line == *install.sh* ]] || commands=$((commands + 1))
  case $line in
  *' join access.example.com') sign_in "$machine" "$line" passkey ann@example.com || fail "$(cat "$machine.log")" ;;
  'curl http://wiki.internal'*)
    expect 'the wiki' on "$machine" "$line"
    counted=${counted:-$commands}
    ;;
  *)
    printed="$(on "$machine" "${line/TOKEN/$token}" 2>&1)" || fail "$printed"
    [[ $line == *selvedge_* || $line == *'sudo sh' ]] || echo "$printed"
    token="$(grep -om 1 '[a-z]*@[^ ]*/svj1[^ ]*' <<<"$printed" || echo "$token")"
    link="$(grep -o 'https://.*/login/invitation.*' <<<"$printed" || echo "$link")"
    case $line in
    *'apt install'*)
      if on "$machine" 'systemctl is-active selvedge-broker || systemctl is-enabled selvedge-broker' >/dev/null; then fail "the package starts a service"; fi
      ;;
    *' setup '*)
      [[ $printed == *'got the certificate'* ]] || fail "no certificate"
      expect 'first application' browse laptop passkey owner "$link"
      ;;
    *' user create '*) expect 'Your account is ready' browse laptop passkey ann@example.com "$link" ;;
    esac
    ;;
  esac
done < <(awk '/^```/ { machine = "" } machine { print machine "|" $0 } /^# on / { machine = $3 }' "$ROOT/docs/how-to/install.md")
[[ $counted -le 6 && $counted -gt 0 ]] || fail "$counted commands up to the first curl"
echo "ok   the install page"

expect 'was used' browse stranger passkey mallory "$link"
expect 'Connect this machine' browse stranger passkey mallory https://access.example.com/
on stranger 'curl -fsS https://access.example.com/download/install.sh | sudo sh' &>/dev/null
if sign_in stranger 'sudo timeout --signal=INT 20 selvedge join access.example.com' password mallory@example.com >/dev/null; then fail "a stranger signs in"; fi
eventually 'sign-in cancelled' cat stranger.log
[[ ! -e stranger/root/var/lib/selvedge-client ]] || fail "a refused sign-in leaves files behind"
expect 'Could not resolve' on stranger 'curl -sS --max-time 20 http://wiki.internal:8080/'
echo "ok   somebody without an invitation is refused"

expect 'console ' on access 'sudo selvedge setup access.example.com --region frankfurt'
[[ $said != *invitation* ]] || fail "a second setup invites another owner"
expect 'selvedge-setup' on access 'man selvedge-setup'
eventually healthy on access 'sudo selvedge health'
sign_in laptop 'selvedge login https://access.example.com' passkey owner >/dev/null
administer() { on laptop "selvedge $1"; }

administer 'revoke connector office' >/dev/null
administer 'revoke device laptop' >/dev/null
token="$(administer 'key create --kind connector --target default' | grep -om 1 'connector@[^ ]*')"
expect 'enrolled connector' on office "sudo selvedge join $token"
sign_in laptop 'sudo selvedge join access.example.com' passkey ann@example.com >/dev/null
eventually 'the wiki' on laptop 'curl -sS --max-time 5 http://wiki.internal:8080/'
echo "ok   revoked machines join again"

expect 'can read it' on access "$(grep -m 1 '^sudo .* --web ' "$ROOT/docs/how-to/publish-web-applications.md")"
eventually 401 on stranger "curl -s -o /dev/null -w '%{http_code}' https://wiki.example.com/"
APPLICATION='the wiki' expect 'the wiki' browse stranger passkey ann@example.com https://wiki.example.com/
echo "ok   browser access through the built-in portal"

for name in sin-1 iad-1 access office laptop; do
  cp "$WORK"/upgrade/*.deb "$name/root/tmp.deb"
  started="systemctl show --property=ExecMainStartTimestampMonotonic --value 'selvedge-*'"
  before="$(on $name "$started")"
  on $name 'sudo apt install /tmp.deb' &>upgrade.log || fail "$(cat upgrade.log)"
  [[ $(on $name "$started") != "$before" ]] || fail "the upgrade does not restart the service of $name"
  case $name in
  sin-1 | iad-1) eventually 'brokers run different builds' administer health ;;
  access) eventually 'but these connectors run' administer health ;;
  *) eventually healthy administer health ;;
  esac
  eventually 'the wiki' on laptop 'curl -sS --max-time 5 http://wiki.internal:8080/'
done
echo "ok   an upgrade, machine by machine"

pull_the_plug access
eventually 'is not responding' administer health
eventually 'the wiki' on laptop 'curl -sS --max-time 5 http://wiki.internal:8080/'
# The name moves to another broker, which has the certificate and the accounts.
for file in hosts laptop/root/etc/hosts; do
  moved="$(sed 's/.* access.example.com/198.51.100.12 access.example.com/' $file)"
  echo "$moved" >$file
done
eventually 'Connect this machine' on laptop 'curl -sS --max-time 5 https://access.example.com/download'
sign_in laptop 'sudo selvedge join access.example.com' passkey ann@example.com >/dev/null
eventually 'the wiki' on laptop 'curl -sS --max-time 5 http://wiki.internal:8080/'
echo "ok   sessions and sign-in without the first broker"

scim_token="$(administer 'directory create corp --json' | grep -Po '"token": *"\K[^"]+')"
mkdir -p laptop/root/etc/selvedge/sync/corp
cat >laptop/root/etc/selvedge/sync/corp/sync.toml <<END
url = "https://access.example.com"
token_file = "token"
ldap = { url = "ldaps://127.0.0.1", bind_dn = "cn=reader", password_file = "password", base = "dc=corp" }
END
for file in token password; do
  on laptop "echo $scim_token | sudo install -m 640 -g selvedge-sync /dev/stdin /etc/selvedge/sync/corp/$file"
done
on laptop 'sudo systemctl --quiet enable --now selvedge-sync@corp'
eventually 'sync: failed' administer 'directory show corp'
echo "ok   the sync's service reports that its LDAP server is down"

for name in laptop office sin-1; do
  on $name 'sudo apt-get purge --yes selvedge' &>removal.log || fail "$(cat removal.log)"
  [[ -z $(on $name "systemctl list-units --state=active --no-legend 'selvedge-*'") ]] || fail "a service of $name still runs"
  [[ ! -e $name/root/usr/bin/selvedge && -n $(find $name/root/var/lib/selvedge* -type f) ]] || fail "$name has lost its data"
done
expect 'Could not resolve' on laptop 'curl -sS --max-time 20 http://wiki.internal:8080/'
on office 'sudo apt install /tmp.deb' &>upgrade.log
expect 'is running' on office "sudo selvedge join $token"
echo "ok   removal stops the services and keeps the data"

# The firewalls pass one port, and the page has no file to write.
if grep -q '^# /' "$ROOT/docs/how-to/install.md"; then fail "the page has a file to edit"; fi
echo "RESULT install commands=$counted files_edited=0 ports=1"
