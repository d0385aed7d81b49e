# docs/how-to/run-behind-a-web-server.md with nginx, Caddy and Traefik, each configured with what `setup` prints.
# shellcheck shell=bash
page=docs/how-to/run-behind-a-web-server.md live=/etc/letsencrypt/live/access.example.com running=()

start() {
  "${@:2}" &>>"$1.log" &
  running+=($!)
}

stop_all() {
  kill -KILL "${running[@]}"
  wait "${running[@]}" 2>/dev/null || true
  running=()
}

save_snippet() { sed -n 's/your-app.example.com/wiki.example.com/; /^# BEGIN Selvedge/,/^# END Selvedge/p' >snippet.yaml && [[ -s snippet.yaml ]]; }

# Each web server also has a site of its own, blog.example.com.
start_nginx() {
  local nginx listen='listen 443 ssl;' include="include $PWD/snippet.yaml;" stream=
  nginx="$(tool nginx-stream)"
  if grep -q '^stream' snippet.yaml; then
    listen="$(sed -n 's/^#   //p' snippet.yaml)" stream=$include include=
  fi
  mkdir -p /var/lib/nginx
  cat >nginx.conf <<EOF
load_module ${nginx%/*}/root/usr/lib/nginx/modules/ngx_stream_module.so;
daemon off; master_process off; pid $PWD/nginx.pid; events {}
http {
  access_log off;
  server {
    $listen server_name blog.example.com; return 200 "hello \$remote_addr";
    ssl_certificate $live/fullchain.pem; ssl_certificate_key $live/privkey.pem;
  }
  $include
}
$stream
EOF
  start nginx "$nginx" -e stderr -c "$PWD/nginx.conf"
}

start_caddy() {
  printf '%s\n' '{' 'admin off' "acme_ca ${acme:?}" '}' 'blog.example.com {' 'respond "hello {remote_host}"' '}' \
    'import snippet.yaml' >Caddyfile
  start caddy env XDG_DATA_HOME="$PWD" XDG_CONFIG_HOME="$PWD" "$(tool caddy)" run
}

start_traefik() {
  install -D snippet.yaml dynamic/selvedge.yaml
  cat >dynamic/blog.yaml <<EOF
http:
  routers: {blog: {rule: 'Host("blog.example.com")', service: blog, tls: {certResolver: letsencrypt}}}
  services: {blog: {loadBalancer: {servers: [{url: "http://wiki.internal:8080"}]}}}
EOF
  start traefik "$(tool traefik)" --global.checkNewVersion=false --providers.file.directory=dynamic \
    --entryPoints.websecure.{address=:443,allowACMEByPass=true} \
    --certificatesResolvers.letsencrypt.acme.{caServer="$acme",tlsChallenge=true,storage=traefik.json}
}

field() { python3 -c 'import json, sys; print(json.load(sys.stdin)[sys.argv[1]])' "$1"; }
visit() { printf 'GET / HTTP/1.0\r\n\r\n' | outside timeout 20 selvedge client nc wiki.internal 8080 --state ann; }

# browse USER URL
browse() {
  outside "$(tool playwright-core)" "${root:?}/e2e/tests/login/accounts.js" "$(tool chromium)" "$1.passkey" passkey "$@" >page.txt
}

# publish CLI...
publish() {
  "$@" user create ann@example.com --group sales | grep -o 'https://.*/login/invitation.*' >invitation
  eventually "$@" app add wiki.internal:8080 --allow sales --web wiki.example.com
}

# check_from_outside CLI...
check_from_outside() {
  eventually says 'hello (192.0.2.2|from)' outside curl -fsS https://blog.example.com
  eventually outside curl -fsSL https://access.example.com/console
  "$@" key create --kind device --target ann@example.com --json >key.json
  says '^device@access.example.com:443/' field join_token <key.json
  rm -rf ann laptop login.log ./*.passkey
  outside selvedge client enrol --web access.example.com:443 --code "$(field secret <key.json)" --state ann
  eventually says 'hello from the wiki' visit
  eventually says 'session.open.*"source":"192.0.2.2"' "$@" audit show --json
  eventually says '^401' outside curl -sS -o /dev/null -w '%{http_code}' https://wiki.example.com
  browse ann@example.com "$(<invitation)"
  APPLICATION='hello from the wiki' eventually browse ann@example.com https://wiki.example.com/
}

check_scim() {
  local token url=https://access.example.com/scim/v2/Users
  token="$(outside selvedge directory create staff --json | field token)"
  says "^[Ll]ocation: $url/" outside curl -isS $url -H "Authorization: Bearer $token" -H 'Content-Type: application/scim+json' \
    -d '{"schemas": ["urn:ietf:params:scim:schemas:core:2.0:User"], "userName": "bob@example.com"}'
}

check_administrators_sign_in() {
  local cli=(outside env "SELVEDGE_HOME=$PWD/laptop" BROWSER=true selvedge)
  browse boss "$(selvedge user create boss --owner | grep -o 'https://.*/login/invitation.*')"
  "${cli[@]}" login https://access.example.com &>login.log &
  eventually grep 'login?request=' login.log
  browse boss "$(grep -om1 'https://.*/login?request=.*' login.log)"
  wait $!
  says bob@example.com "${cli[@]}" user list
  "${cli[@]}" logout
}

# Only the web server can say who calls, and it has to.
check_forwarded_addresses() {
  local url=https://access.example.com/api/v1/cluster
  says 'X-Forwarded-For' curl -ksS --connect-to ::127.0.0.1:543 $url
  says 'forwarded_for_from' curl -ksS --connect-to ::127.0.0.1:544 -H 'X-Forwarded-For: 203.0.113.9' $url
  says 'admin_from' curl -ksS --connect-to ::127.0.0.1:543 -H 'X-Forwarded-For: 127.0.0.1, 203.0.113.9' $url
  outside ip address replace 192.0.2.9/24 dev eth0
  says 'admin_from' outside curl -sS --interface 192.0.2.9 -H 'X-Forwarded-For: 127.0.0.1' $url
}

join_second_broker() {
  echo '192.0.2.2 second.example.com' >>/etc/hosts
  selvedge key create --kind broker --json | field join_token >second.token
  # shellcheck disable=SC2016 # expanded in the namespace
  start second nsenter --net=/run/netns/outside unshare --mount sh -ec '
    for dir in /etc/selvedge /var/lib /run; do mount -t tmpfs none "$dir"; done
    selvedge join - --host second.example.com --behind nginx --tls terminate <second.token
    exec selvedge broker --config /etc/selvedge/broker.toml'
  eventually outside curl -fsS http://127.0.0.1:9443/readyz
  says 'server_name access.example.com second.example.com' cat second.log
}

# on_the_host SERVER MODE
on_the_host() {
  step "$1, $2"
  rm -f broker.log
  selvedge setup access.example.com --behind "$1" --tls "$2" --connector "${wiki:?}:8080" | save_snippet
  # Administration works before the web server does.
  start broker env SELVEDGE_BROKER_WEB_ADMIN_FROM=127.0.0.1,192.0.2.0/30 selvedge broker --config /etc/selvedge/broker.toml
  eventually selvedge cluster status
  "start_$1"
  eventually curl -fsS https://blog.example.com
  [[ $2 == terminate ]] || eventually grep 'obtained a certificate' broker.log
  if grep 'cannot obtain a certificate' broker.log; then fail "the broker ordered too early"; fi
  mkdir -p /run/selvedge-portal /var/lib/selvedge-portal
  eventually outside selvedge cluster status
  selvedge health >health.txt || true
  if grep advertises health.txt; then fail "the broker does not reach itself"; fi
  start connector selvedge connector run --config /etc/selvedge/connector.toml
  start portal selvedge portal attach --dir /var/lib/selvedge-portal
  publish outside selvedge
  says wiki.example.com selvedge setup access.example.com --behind "$1"
  check_from_outside outside selvedge
  eventually from_page $page 'selvedge health'
  says fingerprint\|TLS outside env SELVEDGE_PIN="$(printf '%064d' 0)" selvedge cluster status
  check_scim
  check_administrators_sign_in
  [[ $2 == passthrough ]] || check_forwarded_addresses
  [[ $* != 'nginx terminate' ]] || join_second_broker
  kill -KILL "${running[0]}"
  wait "${running[0]}" 2>/dev/null || true
  running=("${running[@]:1}")
  [[ $2 == passthrough ]] || eventually says 'cannot reach the broker|according to second' outside selvedge cluster status
  stop_all
  rm -rf /etc/selvedge /var/lib/selvedge* /run/selvedge-portal "${SELVEDGE_HOME:?}"
}

in_containers() {
  step "Caddy in front of Compose"
  local cli=(docker compose exec -T broker selvedge)
  printf '%s\n' SELVEDGE_NAME=access.example.com SELVEDGE_NETWORKS=10.20.0.0/16 COMPOSE_PROFILES=connector >>.env
  from_page $page compose.override.yaml
  eventually says 'END Selvedge' docker compose logs broker
  docker compose logs --no-log-prefix broker | save_snippet
  publish "${cli[@]}"
  start_caddy
  check_from_outside "${cli[@]}"
  docker compose down -v
}

mkdir -p $live
openssl req -x509 -newkey rsa:2048 -noenc -subj /CN=nginx -addext basicConstraints=CA:false \
  -addext 'subjectAltName=DNS:*.example.com' -keyout $live/privkey.pem -out $live/fullchain.pem 2>/dev/null
cat $live/fullchain.pem >>roots.crt

on_the_host nginx passthrough
on_the_host nginx terminate
on_the_host caddy terminate
on_the_host traefik passthrough
on_the_host traefik terminate
in_containers
