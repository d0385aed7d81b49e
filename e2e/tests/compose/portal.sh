# Follows docs/how-to/publish-web-applications.md, with the built-in portal of the compose file.
# shellcheck shell=bash

admin() { docker compose exec broker selvedge "$@"; }
# The page is written for a server with packages.
# shellcheck disable=SC2317,SC2329 # called by the page
sudo() { admin "${@:2}"; }
status() { outside curl -s --max-time 10 -o /dev/null -w '%{http_code}' "$1"; }
browse() {
  outside "$(tool playwright-core)" "${root:?}/e2e/tests/login/accounts.js" "$(tool chromium)" ann.json passkey ann@example.com "$1"
}
sees_wiki() { APPLICATION='hello from the wiki' browse https://wiki.example.com/; }

step "the portal is idle at first"
start_cluster
eventually says built_in admin portal list --json
says '"portals": *\[\]' admin portal list --json
eventually outside curl -fsS https://access.example.com/console
browse "$(admin user create ann@example.com --group sales | grep -o 'https://.*/login/invitation.*')" >/dev/null

step "one command leads to the first page, with certificates from ACME"
says 'can read it' from_page docs/how-to/publish-web-applications.md 'app add'
eventually says 401 status https://wiki.example.com/
says 000 status https://other.example.com/
sees_wiki
eventually says '192\.0\.2\.2' admin audit query --since 10m --kind session.open --json

step "the broker and the portal restart separately"
for service in broker portal; do
  docker compose restart $service
  eventually says 401 status https://wiki.example.com/
  eventually sees_wiki
done

step "a revoked portal gets no connections"
admin portal revoke access
says 000 status https://wiki.example.com/
outside curl -fsS https://access.example.com/console >/dev/null
