# Debian and RPM packages. scripts/dist-package runs nfpm in a directory that has the files under `usr`.
name: selvedge
arch: ${ARCHITECTURE}
version: ${VERSION}
section: net
maintainer: The Selvedge project
license: Apache-2.0
description: |
  Access to private applications without a VPN
  One program that is broker, connector, gateway, portal, agent and client.
  Nothing starts until you run "selvedge setup" or "selvedge join".
contents:
  - { src: usr/bin/selvedge, dst: /usr/bin/selvedge }
  - { src: usr/lib/systemd/system/*, dst: /usr/lib/systemd/system/ }
  - { src: usr/lib/modules-load.d/*, dst: /usr/lib/modules-load.d/ }
  - { src: usr/lib/sysusers.d/*, dst: /usr/lib/sysusers.d/ }
  - { src: usr/share/man/man1/*, dst: /usr/share/man/man1/ }
  - { src: usr/share/bash-completion/completions/*, dst: /usr/share/bash-completion/completions/ }
  - { src: usr/share/fish/vendor_completions.d/*, dst: /usr/share/fish/vendor_completions.d/ }
  - { src: usr/share/zsh/site-functions/*, dst: /usr/share/zsh/site-functions/, packager: rpm }
  - { src: usr/share/zsh/site-functions/*, dst: /usr/share/zsh/vendor-completions/, packager: deb }
  - { src: usr/share/doc/selvedge, dst: /usr/share/doc/selvedge, type: tree }
  - { src: usr/share/selvedge, dst: /usr/share/selvedge, type: tree }
  - { dst: /srv/selvedge, type: dir }
scripts:
  postinstall: after-install.sh
  preremove: before-removal.sh
overrides:
  deb:
    depends: [libc6 (>= 2.28)]
    recommends: [ca-certificates]
  rpm:
    # The updater unpacks a release with tar, which minimal installations lack.
    depends: [libc.so.6(GLIBC_2.28)(64bit), tar]
    recommends: [ca-certificates]
deb:
  # Debian 11's dpkg cannot read zstd.
  compression: gzip
rpm:
  compression: zstd
