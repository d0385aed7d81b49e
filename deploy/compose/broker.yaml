# A further broker. In .env: SELVEDGE_JOIN_TOKEN, SELVEDGE_JOIN_HOST and SELVEDGE_JOIN_REGION.
name: selvedge-broker
services:
  broker:
    extends: {file: common.yaml, service: selvedge}
    command: [join, --foreground]
    env_file: .env
    volumes: ["state:/var/lib/selvedge"]
    ports: ["${SELVEDGE_JOIN_PORT:-443}:${SELVEDGE_JOIN_PORT:-443}"]
    sysctls: {net.ipv4.ip_unprivileged_port_start: 0}
    networks:
      default:
        aliases: ["${SELVEDGE_JOIN_HOST:?set the DNS name of this server in .env}"]

volumes:
  state:
