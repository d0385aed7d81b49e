# A portal on a server of its own. In .env: SELVEDGE_JOIN_TOKEN, SELVEDGE_JOIN_NAME and SELVEDGE_JOIN_ACME.
name: selvedge-portal
services:
  portal:
    extends: {file: common.yaml, service: selvedge}
    command: [join, --foreground]
    env_file: .env
    volumes: ["state:/var/lib/selvedge"]
    ports: ["443:443"]
    sysctls: {net.ipv4.ip_unprivileged_port_start: 0}

volumes:
  state:
