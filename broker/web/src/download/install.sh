#!/bin/sh
# Installs Selvedge from this cluster's packages. On Linux, arguments are passed on to `selvedge` afterwards:
#
#   curl -fsS @URL@/download/install.sh | sudo sh -s join access.example.com
#
# On a Mac, they are those of the archive's install.sh: [--service] [CLUSTER [PIN]].
set -eu

url='@URL@'
packages='@PACKAGES@'
# The release keys that the broker trusts, for a machine that has none.
broker_keys='@KEYS@'

stop() {
  echo "install: $*" >&2
  exit 2
}

has() { command -v "$1" >/dev/null; }

# Prints the name of the package in a format for this machine.
offered() {
  for name in $packages; do
    case $name in *_"$architecture.$1") echo "$name" && return 0 ;; esac
  done
  return 1
}

sha256() { if has sha256sum; then sha256sum; else shasum -a 256; fi; }

# Prints the name of the package that suits this machine best.
choose() {
  if [ "$system" = Darwin ]; then
    offered macos.tar.gz
  else
    { has dpkg && offered deb; } || { has rpm && offered rpm; } || offered tar.gz
  fi
}

# Prints the file with the release keys that this machine trusts.
key_file() {
  for folder in /etc /usr/local/share /usr/share; do
    [ -e "${DESTDIR:-}$folder/selvedge/release.pub" ] && echo "${DESTDIR:-}$folder/selvedge/release.pub" && return 0
  done
  return 1
}

# Checks the manifest's signature with the minisign public key $1.
is_signed_by() {
  if has minisign; then
    minisign -V -P "$1" -m "$dir/manifest"
    return
  fi
  # The raw Ed25519 key and signature follow an algorithm and a key ID. OpenSSL needs a DER header before the key.
  { echo MCowBQYDK2VwAyEA | base64 -d && echo "$1" | base64 -d | tail -c 32; } >"$dir/key"
  sed -n 2p "$dir/manifest.minisig" | base64 -d | tail -c 64 >"$dir/signature"
  openssl dgst -blake2b512 -binary -out "$dir/digest" "$dir/manifest" &&
    openssl pkeyutl -verify -rawin -pubin -keyform DER -inkey "$dir/key" -sigfile "$dir/signature" -in "$dir/digest"
}

check_signature() {
  if keys="$(key_file)"; then
    trusted="in $keys"
  elif [ -n "$broker_keys" ]; then
    keys="$dir/keys" trusted="that the broker trusts"
    echo "$broker_keys" | tr ' ' '\n' >"$keys"
  else
    stop "cannot check the signature without a release key: copy the release's release.pub to /etc/selvedge on the broker"
  fi
  has minisign || openssl pkeyutl -help 2>&1 | grep -q rawin ||
    stop "cannot check the signature: install minisign (on a Mac: brew install minisign) or OpenSSL 3, and try again"
  while read -r key || [ -n "$key" ]; do
    case $key in RW*) is_signed_by "${key%%[[:space:]]*}" >/dev/null 2>&1 && return ;; esac
  done <"$keys"
  stop "$manifest is not signed by a key $trusted"
}

# Checks the package against its release's signed manifest.
verify() {
  manifest="${package%_*}.manifest.json"
  for suffix in '' .minisig; do
    curl -fs --retry 5 -o "$dir/manifest$suffix" "$url/download/$manifest$suffix" ||
      stop "cannot download $manifest$suffix: copy the manifest and its signature to the broker"
  done
  check_signature
  actual="$(sha256 <"$dir/$package")"
  tr -d ' \n' <"$dir/manifest" | tr '{' '\n' | grep -F "\"$package\"" | grep -qF "\"${actual%% *}\"" ||
    stop "$package does not match $manifest: copy it to the broker again"
}

main() {
  [ "$(id -u)" = 0 ] || stop "this needs root: run it with sudo"
  system="$(uname -s)"
  case "$system $(uname -m)" in
  "Linux x86_64" | "Darwin x86_64") architecture=amd64 ;;
  "Linux aarch64" | "Darwin arm64") architecture=arm64 ;;
  *) stop "this script is only for Linux and macOS on x86-64 and arm64: see $url/download" ;;
  esac
  [ "$system ${1:-}" != "Darwin join" ] || stop "this command is for Linux: find the macOS command at $url/download"
  package="$(choose)" || stop "the cluster has no package for this machine: see $url/download"
  dir="$(mktemp -d)"
  trap 'rm -rf "$dir"' EXIT
  echo "install: downloading $package" >&2
  curl -fsS --retry 5 --speed-limit 1000 --speed-time 60 -o "$dir/$package" "$url/download/$package"
  verify
  program=/usr/bin/selvedge
  case $package in
  *.deb) dpkg --refuse-downgrade --skip-same-version --install "$dir/$package" ;;
  *.rpm) rpm --upgrade --replacepkgs "$dir/$package" ;;
  *.macos.tar.gz)
    tar -xzf "$dir/$package" -C "$dir" --strip-components=1 --no-same-owner
    sh "$dir/install.sh" "$@"
    return
    ;;
  *)
    program=/usr/local/bin/selvedge
    tar -xzf "$dir/$package" -C /usr/local --strip-components=1 --no-same-owner --no-overwrite-dir
    ;;
  esac
  [ $# = 0 ] || "$program" "$@"
}

# Last, so that a script that was cut short does nothing.
main "$@" </dev/null
