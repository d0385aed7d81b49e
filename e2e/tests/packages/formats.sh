# Signatures, repositories, the tarball, the RPM and the image.
# shellcheck shell=bash source-path=SCRIPTDIR
. "$ROOT/e2e/tests/packages/common.sh"
mkdir -p "$WORK/formats"/{empty,amd64,arm64,oci,rpm}
cd "$WORK/formats"

manifest="$(echo "$PACKAGES"/*.manifest.json)"
verify() { "$TOOLS/minisign/run" -V -p "$PACKAGES/release.pub" "$@"; }
verify -qm "$manifest"
verify -qm "$PACKAGES/SHA256SUMS"
sed 's/"version": "/&1/' "$manifest" >changed.json
expect 'verification failed' verify -m changed.json -x "$manifest.minisig"
"$TOOLS/jq/run" -r '.files[] | "\(.sha256)  \(.name)"' "$manifest" | (cd "$PACKAGES" && sha256sum --check --quiet - SHA256SUMS)
mkdir planted
touch planted/selvedge_{1,99}.0.0_amd64.deb
expect '99.0.0_amd64.deb matches no manifest' env SELVEDGE_RELEASE_KEYS="$PWD/keys" "$ROOT/scripts/dist-sign" planted 1.0.0
echo "ok   minisign verifies the manifest and the checksums"

expect librocksdb-sys env SYFT_CHECK_FOR_APP_UPDATE=false "$TOOLS/syft/run" convert "$PACKAGES"/*_amd64.cdx.json
for architecture in amd64 arm64; do
  tar -xzf "$PACKAGES"/*_$architecture.tar.gz -C $architecture --strip-components=1
  check_libraries $architecture/bin/selvedge
done
echo "ok   SBOM, and nothing but glibc 2.28"

# An optimised program, too, reports the version of its package.
dpkg-deb --extract "$WORK"/upgrade/*.deb upgrade
expect "selvedge $(dpkg-deb --field "$WORK"/upgrade/*.deb Version | tr "~" -)" upgrade/usr/bin/selvedge --version

# An empty root has neither glibc nor a shell for the scripts.
"$TOOLS/rpm/run" --root "$PWD/rpm" --install --nosignature --nodeps --noscripts "$PACKAGES"/*_amd64.rpm
"$TOOLS/rpm/run" --root "$PWD/rpm" --verify --nosignature --nodeps --noscripts selvedge
expect 'selvedge ' rpm/usr/bin/selvedge --version
echo "ok   the RPM installs into an empty root"

# A broker in the image.
tar -xf "$PACKAGES"/*_amd64.oci.tar -C oci
"$TOOLS/umoci/run" unpack --image "oci:$("$TOOLS/umoci/run" list --layout oci)" bundle
echo '127.0.0.1 localhost' >bundle/rootfs/etc/hosts
printf '%s\n' "data_dir = '/var/lib/selvedge/data'" "name = 'one'" "region = 'frankfurt'" "host = 'localhost'" \
  "listen = '127.0.0.1:8443'" >bundle/rootfs/etc/selvedge/broker.toml
mkdir -p bundle/rootfs/srv
cp -rl "$PACKAGES" bundle/rootfs/srv/selvedge
in_image() {
  node -e 'const [config, ...args] = [require("./bundle/config.json"), ...process.argv.slice(1)];
    Object.assign(config.process, { terminal: false, args: ["/usr/bin/selvedge", ...args] });
    config.linux.namespaces = config.linux.namespaces.filter(({ type }) => type !== "network");
    config.mounts = config.mounts.filter(({ destination }) => !/^.(sys|var)/.test(destination));
    delete config.linux.resources;
    require("fs").writeFileSync("bundle/config.json", JSON.stringify(config))' -- "$@" --config /etc/selvedge/broker.toml
  "$TOOLS/crun/run" --cgroup-manager=disabled run --bundle bundle "$1" </dev/null
}
in_image cluster init --trust-domain example.com --root-key-out /var/lib/selvedge/root.key >init.log
in_image broker >broker.log 2>&1 &
eventually svt_ cat broker.log
expect 65532 stat --format=%u bundle/rootfs/var/lib/selvedge/data
echo "ok   a broker runs in the image as user 65532"

export PATH="$PWD/amd64/bin:$PATH"
. "$ROOT/e2e/tests/packages/repositories.sh"

# As on a machine without the source.
mount -t tmpfs hidden "$ROOT/demo"
(cd empty && selvedge tour --only 1,2,16,19,25,30 | tail -n 1 | grep 'failed=0 ')
