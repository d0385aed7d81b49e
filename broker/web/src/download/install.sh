#!/bin/sh
# Installs Selvedge from this cluster's packages. Arguments are passed on to `selvedge` afterwards:
#
#   curl -fsS @URL@/download/install.sh | sudo sh -s join TOKEN
set -eu

url='@URL@'
packages='@PACKAGES@'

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

main() {
  [ "$(id -u)" = 0 ] || stop "this needs root: run it with sudo"
  case "$(uname -s) $(uname -m)" in
  "Linux x86_64") architecture=amd64 ;;
  "Linux aarch64") architecture=arm64 ;;
  *) stop "there are packages only for Linux on x86-64 and arm64" ;;
  esac
  package="$({ has dpkg && offered deb; } || { has rpm && offered rpm; } || offered tar.gz)" ||
    stop "the cluster has no package for this machine: see $url/download"
  dir="$(mktemp -d)"
  trap 'rm -rf "$dir"' EXIT
  echo "install: downloading $package" >&2
  curl -fsS --retry 5 --speed-limit 1000 --speed-time 60 -o "$dir/$package" "$url/download/$package"
  if sum="$(curl -fs "$url/download/SHA256SUMS" | grep -F " $package")"; then
    (cd "$dir" && echo "$sum" | sha256sum -c >/dev/null) || stop "$package does not match SHA256SUMS: copy it to the broker again"
  fi
  program=/usr/bin/selvedge
  case $package in
  *.deb) dpkg --refuse-downgrade --skip-same-version --install "$dir/$package" ;;
  *.rpm) rpm --upgrade --replacepkgs "$dir/$package" ;;
  *)
    program=/usr/local/bin/selvedge
    tar -xzf "$dir/$package" -C /usr/local --strip-components=1 --no-same-owner --no-overwrite-dir
    ;;
  esac
  [ $# = 0 ] || "$program" "$@"
}

# Last, so that a script that was cut short does nothing.
main "$@" </dev/null
