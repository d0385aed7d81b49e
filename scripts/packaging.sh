# Sourced after env.sh by the scripts that make packages.
# shellcheck shell=bash

SOURCE_DATE_EPOCH="${SOURCE_DATE_EPOCH:-$(git -C "${root:?}" log -1 --format=%ct 2>/dev/null || date +%s)}"
export SOURCE_DATE_EPOCH

stop() {
  echo "${0##*/}: $*" >&2
  exit 1
}

# As in lib/types/src/version.rs.
version_marker=selvedge-version= version_bytes_max=64

# Only forms of semantic versions that dpkg and rpm put in the same order.
check_version() {
  local number='(0|[1-9][0-9]*)'
  [[ $1 =~ ^$number\.$number\.$number(-[a-z]+\.$number)?$ && ${#1} -le $version_bytes_max ]] ||
    stop "\`$1\` is not a version such as 1.2.0 or 1.2.0-rc.1"
}

# stamp_version PROGRAM VERSION: overwrites the version that the program reports. Fails unless it has exactly one.
stamp_version() {
  local offset
  offset="$(LC_ALL=C grep --text --byte-offset --only-matching --fixed-strings "$version_marker" "$1" | cut -d : -f 1)"
  [[ $offset =~ ^[0-9]+$ ]] || return 1
  printf %s "$2" | dd of="$1" bs=$version_bytes_max seek=$((offset + ${#version_marker})) iflag=fullblock oflag=seek_bytes \
    conv=notrunc,sync status=none
}

# list_crates PACKAGE TRIPLE [OPTION...]: lines of `NAME vVERSION|LICENCE`, for the crates of others that are linked.
list_crates() {
  "$root/scripts/cargo" tree --locked --package "$1" --target "$2" "${@:3}" --edges normal,no-proc-macro \
    --prefix none --format '{p}|{l}' | grep -v '^selvedge' | sed 's/ (\*)$//' | sort -u
}

# Reads the output of list_crates. Most licences require their text in every copy.
write_notices() {
  local crate number licence
  while IFS=' |' read -r crate number licence; do
    printf '\n==== %s %s: %s\n\n' "$crate" "$number" "$licence"
    find "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$crate-${number#v}" -maxdepth 3 -type f \
      \( -iname 'licen[cs]e*' -o -iname 'notice*' \) -print0 | sort -z | xargs -0r cat
  done
}

# write_client_licences DIR TRIPLE: the licences that accompany `selvedge-client`.
write_client_licences() {
  cp "$root/LICENSE" "$1/LICENSE.txt"
  list_crates selvedge-client "$2" | write_notices >"$1/third-party-licences.txt"
}

archive() { tar --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" "$@"; }

tool() { "$root/scripts/tool" "$1"; }
unpacked() { echo "$(dirname "$(tool "$1")")/root"; }

# write_image VERSION amd64|arm64 PROGRAM: adds the program, glibc and the public certificate authorities to ./image, and
# packs that as the OCI layout ./oci.
write_image() {
  local version=$1 architecture=$2 program=$3 loader=lib64/ld-linux-x86-64.so.2 debian libraries umoci library volume
  [[ $architecture == amd64 ]] || loader=lib/ld-linux-aarch64.so.1
  debian="$(unpacked glibc-amd64)" umoci="$(tool umoci)"
  libraries="$(dirname "$(find "$(unpacked "glibc-$architecture")" -name libc.so.6)")"
  install -D "$libraries/${loader#*/}" "image/$loader"
  for library in libc.so.6 libm.so.6 libdl.so.2 libpthread.so.0; do install -D "$libraries/$library" "image/lib/$library"; done
  install -D "$program" image/usr/bin/selvedge
  for library in libc6 ca-certificates; do install -Dm 644 -t "image/usr/share/doc/$library" "$debian/usr/share/doc/$library/copyright"; done
  mkdir -p image/etc/ssl/certs image/etc/selvedge state
  awk 1 "$debian"/usr/share/ca-certificates/mozilla/*.crt >image/etc/ssl/certs/ca-certificates.crt
  echo 'selvedge:x:65532:65532::/var/lib/selvedge:/nonexistent' >image/etc/passwd
  echo 'selvedge:x:65532:' >image/etc/group
  install -dm 1777 image/tmp
  mkdir -p image/var/lib image/run
  archive -cf layer.tar -C image .
  # A new named volume gets the owner of the directory that it is mounted on.
  for volume in var/lib/selvedge run/selvedge-portal run/selvedge-connector; do
    archive --owner=65532 --group=65532 --mode=700 --transform "s|state|./$volume|" -rf layer.tar state
  done
  "$umoci" init --layout oci
  "$umoci" new --image "oci:$version"
  "$umoci" raw add-layer --image "oci:$version" layer.tar
  "$umoci" config --image "oci:$version" --os linux --architecture "$architecture" --config.user 65532:65532 \
    --config.entrypoint /usr/bin/selvedge --config.workingdir /var/lib/selvedge --config.volume /var/lib/selvedge \
    --config.env PATH=/usr/bin --config.env HOME=/var/lib/selvedge --config.label "org.opencontainers.image.version=$version"
  "$umoci" gc --layout oci
  name_for_docker localhost/selvedge:latest
}

# name_for_docker NAME: lets `docker load` read ./oci. Its classic image store needs a manifest of its own.
name_for_docker() {
  local jq manifest
  jq="$(tool jq)"
  manifest="oci/blobs/$("$jq" -r '.manifests[0].digest | sub(":"; "/")' oci/index.json)"
  # shellcheck disable=SC2016 # variables of jq
  "$jq" -c --arg name "$1" 'def path: "blobs/" + (.digest | sub(":"; "/"));
    [{Config: (.config | path), RepoTags: [$name], Layers: [.layers[] | path]}]' "$manifest" >oci/manifest.json
  # shellcheck disable=SC2016
  "$jq" -c --arg name "$1" '.manifests[0].annotations["io.containerd.image.name"] = $name' oci/index.json >index.json
  mv index.json oci/index.json
}
