# A client for services with `network_mode: service:workload`. In .env: SELVEDGE_JOIN_TOKEN and SELVEDGE_JOIN_NAME.
name: selvedge-workload
services:
  workload:
    extends: {file: common.yaml, service: selvedge}
    command: [join, --foreground]
    env_file: .env
    volumes: ["state:/var/lib/selvedge"]
    # Docker grants capabilities to root only.
    user: "0:0"
    cap_add: [NET_ADMIN, DAC_OVERRIDE]
    devices: [/dev/net/tun]
    # It edits /etc/resolv.conf.
    read_only: false

volumes:
  state:
