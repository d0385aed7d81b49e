# A gateway. In .env: SELVEDGE_JOIN_TOKEN and SELVEDGE_JOIN_INTERFACE.
name: selvedge-gateway
services:
  gateway:
    extends: {file: common.yaml, service: selvedge}
    command: [join, --foreground]
    env_file: .env
    volumes: ["state:/var/lib/selvedge"]
    # It needs sh, nft, iptables and ip, which the usual image lacks.
    image: localhost/selvedge-gateway
    pull_policy: build
    build:
      context: .
      dockerfile_inline: |
        FROM debian:bookworm-slim
        RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates iproute2 iptables nftables
        COPY --from=${SELVEDGE_IMAGE:-localhost/selvedge:latest} /usr/bin/selvedge /usr/bin/
        ENTRYPOINT ["selvedge"]
    network_mode: host
    cap_add: [NET_ADMIN, NET_RAW, NET_BIND_SERVICE]
    tmpfs: [/run]

volumes:
  state:
