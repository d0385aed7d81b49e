# Shared by the tests of packages, which scripts/test-packages starts in namespaces of their own.
# shellcheck shell=bash
set -euo pipefail
export PATH="$TOOLS/nft:$PATH"
unset http_proxy https_proxy all_proxy HTTP_PROXY HTTPS_PROXY ALL_PROXY SSL_CERT_FILE SSL_CERT_DIR CURL_CA_BUNDLE
mount -t tmpfs run /run
mount -t tmpfs cgroups /sys/fs/cgroup
mount -t cgroup2 none /sys/fs/cgroup
ip link set lo up

fail() {
  echo "FAIL $*" >&2
  exit 1
}

trap 'echo "FAIL ${BASH_SOURCE[0]##*/}, line $LINENO" >&2' ERR

# says TEXT COMMAND...: the command prints the text, whatever its exit code.
says() {
  said="$("${@:2}" 2>&1 || true)"
  [[ $said == *"$1"* ]]
}

expect() { says "$@" || fail "\`${*:2}\` does not say \`$1\`: $said"; }

# eventually TEXT COMMAND...: the same within a minute and a half, or PATIENCE_S.
eventually() {
  local end=$((SECONDS + ${PATIENCE_S:-90}))
  until says "$@"; do
    ((SECONDS < end)) || fail "\`${*:2}\` never said \`$1\`: $said"
    sleep 0.3
  done
}

# An application on port 8080 of an address.
serve_wiki() {
  node -e 'require("http").createServer((_, answer) => answer.end("the wiki\n")).listen(8080, process.argv[1])' "$1" &
}

# check_libraries PROGRAM: it needs nothing but glibc 2.28.
check_libraries() {
  local needs newest
  needs="$(readelf --wide --dynamic --version-info "$1")"
  if grep NEEDED <<<"$needs" | grep -Ev '\[(lib(c|m|dl|pthread)\.so|ld-linux)'; then fail "$1 needs more than glibc"; fi
  newest="$(grep -o 'GLIBC_[0-9.]*' <<<"$needs" | sort -V | tail -n 1)"
  sort -VC <<<"$newest"$'\nGLIBC_2.28' || fail "$1 needs $newest"
}
