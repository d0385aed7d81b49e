# A cluster on one server. Settings go in .env: see docs/how-to/run-with-compose.md.
name: selvedge
services:
  broker:
    extends: {file: common.yaml, service: selvedge}
    command: [setup, --foreground]
    env_file: .env
    environment:
      SELVEDGE_SETUP_PUBLIC_NAME: ${SELVEDGE_NAME:?set the DNS name of this server in .env}
      SELVEDGE_SETUP_CONNECTOR: ${SELVEDGE_NETWORKS:-}
    ports: ["${SELVEDGE_SETUP_PORT:-443}:${SELVEDGE_SETUP_PORT:-443}"]
    sysctls: {net.ipv4.ip_unprivileged_port_start: 0}
    networks:
      default:
        # These containers reach the broker directly, whatever the public DNS record says.
        aliases: ["${SELVEDGE_SETUP_HOST:-${SELVEDGE_NAME}}"]
    volumes:
      - broker:/var/lib/selvedge
      - portal-socket:/run/selvedge-portal
      - connector-token:/run/selvedge-connector

  # Idle until you publish an application with `app create --web`.
  portal:
    extends: {file: common.yaml, service: selvedge}
    command: [portal, attach]
    hostname: server
    volumes:
      - portal:/var/lib/selvedge
      - portal-socket:/run/selvedge-portal

  connector:
    extends: {file: common.yaml, service: selvedge}
    profiles: [connector]
    command: [join, --foreground]
    environment:
      SELVEDGE_JOIN_NAME: server
      SELVEDGE_JOIN_ALLOW: ${SELVEDGE_NETWORKS:-}
      # Needed only to enrol again: the broker supplies the first token.
      SELVEDGE_JOIN_TOKEN: ${SELVEDGE_JOIN_TOKEN:-}
    volumes:
      - connector:/var/lib/selvedge
      - connector-token:/run/selvedge-connector

volumes:
  broker:
  portal:
  portal-socket:
  connector:
  connector-token:
