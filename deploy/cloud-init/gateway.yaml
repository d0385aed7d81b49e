#cloud-config
# A Selvedge gateway on Debian or Ubuntu. Edit the first two files; see docs/how-to/deploy-with-cloud-init.md.
# Do not put the provisioning key here: programs on the machine and the cloud's API can read user data.

write_files:
  - path: /etc/selvedge/install.env
    permissions: "0644"
    content: |
      BROKER_WEB='fra-1.brokers.example.com:443'
      BINARY_URL='https://downloads.example.com/selvedge'
      BINARY_SHA256='replace with the output of sha256sum'

  - path: /etc/selvedge/gateway.toml
    permissions: "0644"
    content: |
      state = "/var/lib/selvedge-gateway"
      # Where the packets of workloads arrive.
      interfaces = ["eth0"]
      pool = "100.127.0.0/16"
      health = "0.0.0.0:8091"
      drain_ms = 20000

      # For a pair, uncomment this, and add a program that points the routes at this machine.
      # [pair]
      # peer = "10.0.1.10:8091"
      # take_over = ["/usr/local/bin/selvedge-take-over"]

  - path: /etc/sysctl.d/99-selvedge-gateway.conf
    permissions: "0644"
    content: |
      net.ipv4.ip_forward = 0

  - path: /etc/systemd/system/selvedge-gateway.service
    permissions: "0644"
    content: |
      [Unit]
      Description=Selvedge gateway
      Wants=network-online.target
      # nftables.service can flush all rules when it starts.
      After=network-online.target nftables.service

      [Service]
      Type=notify
      # For HTTPS_PROXY and NO_PROXY.
      EnvironmentFile=-/etc/selvedge/environment
      ExecStart=/usr/local/bin/selvedge gateway run --config /etc/selvedge/gateway.toml
      ExecReload=/bin/sh -c 'kill -HUP $MAINPID'
      # After a crash, the capture rules would send packets to a listener that is gone.
      ExecStopPost=/usr/local/bin/selvedge gateway restore
      # SIGTERM goes to the gateway only, so that a running nft, ip or take_over command can finish.
      KillMode=mixed
      # Keep this above drain_ms.
      TimeoutStopSec=30
      Restart=always
      RestartSec=1
      User=selvedge
      StateDirectory=selvedge-gateway
      StateDirectoryMode=0700
      LimitNOFILE=131072

      # Capture rules and routes, transparent sockets, and port 53. sh, nft, ip and take_over inherit these.
      AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW CAP_NET_BIND_SERVICE
      CapabilityBoundingSet=CAP_NET_ADMIN CAP_NET_RAW CAP_NET_BIND_SERVICE
      # MemoryDenyWriteExecute is not set: take_over is often a cloud's command line, whose interpreter may need such memory.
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
      until apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install --yes ca-certificates curl iproute2 nftables; do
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
      install -d -m 0700 -o selvedge -g selvedge /var/lib/selvedge-gateway
      sysctl --load /etc/sysctl.d/99-selvedge-gateway.conf
      /usr/local/bin/selvedge gateway check --config /etc/selvedge/gateway.toml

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
      runuser -u selvedge -- /usr/local/bin/selvedge gateway enrol --web "$BROKER_WEB" \
        --secret - --name "$name" --state /var/lib/selvedge-gateway
      systemctl daemon-reload
      systemctl enable --now --no-block selvedge-gateway.service

runcmd:
  - [/usr/local/sbin/selvedge-install]
