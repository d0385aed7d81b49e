# Publishes the UDP port for phones. Use it together with compose.yaml or portal.yaml: see docs/how-to/run-with-compose.md.
services:
  portal:
    ports: ["${SELVEDGE_PHONE_PORT:-51820}:${SELVEDGE_PHONE_PORT:-51820}/udp"]
