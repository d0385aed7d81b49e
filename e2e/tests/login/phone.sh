#!/usr/bin/env bash
# Signs a phone in from its status page, through the forms of provider.js, and prints the last page.
# Usage: phone.sh USER
set -euo pipefail
dir="$(mktemp -d)"
trap 'cat "$dir/page"; rm -r "$dir"' EXIT

# Follows redirects, and prints the last URL.
visit() { curl -ksSL -m 60 -H 'Accept: text/html' -b "$dir/jar" -c "$dir/jar" -o "$dir/page" -w '%{url_effective}' "$@"; }

visit http://phone.selvedge.internal/ >/dev/null
link="$(grep -om1 'https://[^"]*/phone/sign-in[^"]*' "$dir/page")"
url="$(visit "$link")"
for prompt in login consent; do
  if [[ $url == */interaction/* ]]; then url="$(visit "$url" -d "prompt=$prompt&login=id-$1&password=secret")"; fi
done
