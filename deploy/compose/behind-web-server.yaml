# Leaves port 443 to a web server on the host. Copy this to compose.override.yaml, and see
# docs/how-to/run-behind-a-web-server.md.
services:
  broker:
    ports: !override
      # Never publish this port on other addresses: whoever connects to it can claim any source address.
      - 127.0.0.1:543:543
    environment:
      SELVEDGE_SETUP_BEHIND: ${SELVEDGE_SETUP_BEHIND:?set it in .env to nginx, caddy or traefik}
      # The host connects from the gateway of the network below.
      SELVEDGE_SETUP_PROXY_FROM: ${SELVEDGE_SETUP_PROXY_FROM:-172.30.44.1}

networks:
  default:
    ipam:
      config: [{subnet: 172.30.44.0/24, gateway: 172.30.44.1}]
