#cloud-config
# A Selvedge connector on Debian or Ubuntu. Edit the first two files; see docs/how-to/deploy-with-cloud-init.md.
# Do not put the provisioning key here: programs on the machine and the cloud's API can read user data.

write_files:
  - path: /etc/selvedge/install.env
    permissions: "0644"
    content: |
      BROKER_WEB='fra-1.brokers.example.com:443'
      BINARY_URL='https://downloads.example.com/selvedge'
      BINARY_SHA256='replace with the output of sha256sum'

  - path: /etc/selvedge/connector.toml
    permissions: "0644"
    content: |
      state = "/var/lib/selvedge-connector"
      allow = ["10.20.0.0/24:8080"]
      drain_ms = 20000

  - path: /etc/systemd/system/selvedge-connector.service
    permissions: "0644"
    content: |
      [Unit]
      Description=Selvedge connector
      Wants=network-online.target
      After=network-online.target

      [Service]
      Type=notify
      # For HTTPS_PROXY and NO_PROXY.
      EnvironmentFile=-/etc/selvedge/environment
      # If no group may open ping sockets, allow ours. CAP_NET_RAW would also permit sniffing and spoofing.
      ExecStartPre=-+/bin/sh -ec 'cd /proc/sys/net/ipv4; if grep -qx 1.0 ping_group_range; then id -g selvedge | sed "s/.*/& &/" >ping_group_range; fi'
      ExecStart=/usr/local/bin/selvedge connector run --config /etc/selvedge/connector.toml
      ExecReload=/bin/sh -c 'kill -HUP $MAINPID'
      # Keep this above drain_ms.
      TimeoutStopSec=30
      # A restart hands open sessions to the next process.
      RestartKillSignal=SIGUSR2
      FileDescriptorStoreMax=1
      Restart=always
      RestartSec=1
      User=selvedge
      StateDirectory=selvedge-connector
      StateDirectoryMode=0700
      LimitNOFILE=131072

      # A connector only dials out, which needs no capability.
      CapabilityBoundingSet=
      MemoryDenyWriteExecute=yes
      NoNewPrivileges=yes
      PrivateDevices=yes
      RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX AF_NETLINK
      ProtectSystem=strict
      ProtectHome=yes
      PrivateTmp=yes
      ProtectClock=yes
      ProtectControlGroups=yes
      ProtectHostname=yes
      ProtectKernelLogs=yes
      ProtectKernelModules=yes
      ProtectKernelTunables=yes
      ProtectProc=invisible
      LockPersonality=yes
      RestrictNamespaces=yes
      RestrictRealtime=yes
      RestrictSUIDSGID=yes
      SystemCallArchitectures=native
      SystemCallFilter=@system-service
      # An old systemd does not know newer calls, such as pidfd_open, and would kill the process.
      SystemCallErrorNumber=ENOSYS

      [Install]
      WantedBy=multi-user.target

  - path: /usr/local/sbin/selvedge-install
    permissions: "0755"
    content: |
      #!/bin/bash
      # Installs the binary, and enrols if /etc/selvedge/print-key exists.
      set -euo pipefail
      . /etc/selvedge/install.env
      # At first boot, automatic updates can hold the lock, or the network may not be ready.
      attempts=1
      until apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install --yes ca-certificates curl; do
        if ((attempts++ == 30)); then exit 1; fi
        sleep 10
      done
      download=$(mktemp)
      curl --fail --silent --show-error --location --proto '=https' --retry 10 --retry-connrefused \
        --output "$download" "$BINARY_URL"
      echo "$BINARY_SHA256""  $download" | sha256sum --check
      install -m 0755 "$download" /usr/local/bin/selvedge
      rm "$download"
      id selvedge >/dev/null 2>&1 || useradd --system --home-dir / --shell /usr/sbin/nologin selvedge
      install -d -m 0700 -o selvedge -g selvedge /var/lib/selvedge-connector
      /usr/local/bin/selvedge connector check --config /etc/selvedge/connector.toml

      if [ ! -x /etc/selvedge/print-key ]; then
        echo 'not enrolled yet: run /usr/local/sbin/selvedge-enrol with the provisioning key on standard input'
        exit 0
      fi
      attempts=1
      until /etc/selvedge/print-key | /usr/local/sbin/selvedge-enrol; do
        if ((attempts++ == 30)); then
          echo 'cannot enrol: check that the provisioning key is valid and the broker is reachable' >&2
          exit 1
        fi
        sleep 10
      done

  - path: /usr/local/sbin/selvedge-enrol
    permissions: "0755"
    content: |
      #!/bin/bash
      # Enrols with the provisioning key on standard input, and starts the service.
      set -euo pipefail
      . /etc/selvedge/install.env
      name=$(uname -n | cut -d . -f 1 | tr '[:upper:]' '[:lower:]')
      runuser -u selvedge -- /usr/local/bin/selvedge connector enrol --web "$BROKER_WEB" \
        --secret - --name "$name" --state /var/lib/selvedge-connector
      systemctl daemon-reload
      echo tcp_bbr | install -Dm 644 /dev/stdin /etc/modules-load.d/selvedge.conf
      modprobe tcp_bbr || echo "cannot load BBR congestion control (SE0423)" >&2
      systemctl enable --now --no-block selvedge-connector.service

runcmd:
  - [/usr/local/sbin/selvedge-install]
