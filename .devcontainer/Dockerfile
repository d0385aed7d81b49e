FROM --platform=linux/amd64 rust:1.100-bookworm

RUN apt-get update \
 && apt-get install --yes --no-install-recommends iproute2 libclang-dev procps python3-venv \
 && rustup component add clippy rustfmt

# A folder that is shared with macOS or Windows is too slow to build in.
ENV SELVEDGE_TARGET_DIR=/build/target CARGO_TARGET_DIR=/build/target XDG_CACHE_HOME=/build/cache
