# Installs from the signed repositories with apt and dnf, each time into a new Debian root. Sourced by formats.sh,
# which runs the broker.
# shellcheck shell=bash

# new_root URL KEY: sets `system` to a root with both repositories. TLS is not verified: the signatures must suffice.
new_root() {
  local dir
  dir="$(mktemp -d "$PWD/system.XXXXXX")"
  system="$dir/root"
  mkdir "$dir"/{root,changes,work}
  mount -t overlay overlay -o "lowerdir=$DEBIAN,upperdir=$dir/changes,workdir=$dir/work" "$system"
  mount --rbind /dev "$system/dev"
  mount -t proc proc "$system/proc"
  curl -fsSk "$2" -o "$system/usr/share/keyrings/selvedge.asc"
  rm -f "$system"/etc/apt/sources.list.d/*
  echo "deb [signed-by=/usr/share/keyrings/selvedge.asc] $1 /" >"$system/etc/apt/sources.list"
  echo 'Acquire::https::Verify-Peer false; Acquire::https::Verify-Host false;' >"$system/etc/apt/apt.conf.d/tls"
  mkdir -p "$system/etc/yum.repos.d"
  printf '%s\n' '[selvedge]' name=Selvedge "baseurl=$1" "gpgkey=$2" gpgcheck=1 repo_gpgcheck=1 sslverify=0 \
    >"$system/etc/yum.repos.d/selvedge.repo"
}

install_with_apt() { chroot "$system" sh -c 'apt-get update --error-on=any && apt-get install --yes selvedge'; }

install_with_dnf() {
  "$TOOLS/dnf/run" --installroot "$system" --releasever 8 --noplugins --assumeyes install base.rpm selvedge
}

# refused APT_TEXT DNF_TEXT [KEY]: neither installs from the static host.
refused() {
  new_root $static "$static/${3:-release.asc}"
  expect "$1" install_with_apt
  expect "$2" install_with_dnf
  [[ ! -e $system/usr/bin/selvedge ]] || fail "a package was installed despite \`$1\`"
}

# tamper SED_SCRIPT FILE...: the static host serves the release with only these files changed.
tamper() {
  cp -rs --remove-destination "$PACKAGES"/* static
  LC_ALL=C sed -i "$@"
}

# Tells rpm what the Debian root has.
echo '{name: base, version: 1.0.0, arch: amd64, provides: [/bin/sh, tar, "libc.so.6(GLIBC_2.28)(64bit)"]}' >base.yaml
"$TOOLS/nfpm/run" package --config base.yaml --target base.rpm >/dev/null
static=http://127.0.0.1:8000
cp -rs "$PACKAGES" static
python3 -m http.server --bind 127.0.0.1 --directory static 8000 &>static.log &
eventually Selvedge curl -sS $static/InRelease

for url in $static https://127.0.0.1:8443/download; do
  for manager in apt dnf; do
    new_root "$url" "$url/release.asc"
    "install_with_$manager" &>install.log || fail "$(cat install.log)"
    expect 'selvedge ' chroot "$system" selvedge --version
    expect selvedge-broker cat "$system/etc/passwd"
    expect /usr/bin/selvedge cat "$system/usr/lib/systemd/system/selvedge-connector.service"
    cmp "$PACKAGES/release.pub" "$system/usr/share/selvedge/release.pub"
  done
  echo "ok   apt and dnf install from $url"
done

mkdir -m 700 /run/gnupg-other
gpg --homedir /run/gnupg-other --batch --quiet --passphrase '' --quick-generate-key other rsa2048
gpg --homedir /run/gnupg-other --armor --export >static/other.asc
refused NO_PUBKEY 'GPG signature' other.asc
tamper 's/^Label: S/Label: X/; s/<revision>/&1/' static/InRelease static/repodata/repomd.xml
refused BADSIG 'GPG signature'
tamper '100,$ y/a/b/' static/*_amd64.{deb,rpm}
refused 'Hash Sum mismatch' "checksum doesn't match"
echo "ok   apt and dnf refuse another key, a changed index and a changed package"
