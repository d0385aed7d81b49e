# A connector. In .env: SELVEDGE_JOIN_TOKEN, SELVEDGE_JOIN_NAME and SELVEDGE_JOIN_ALLOW.
name: selvedge-connector
services:
  connector:
    extends: {file: common.yaml, service: selvedge}
    command: [join, --foreground]
    env_file: .env
    volumes: ["state:/var/lib/selvedge"]

volumes:
  state:
