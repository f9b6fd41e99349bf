# The image of Ottla: docker build -f deploy/Dockerfile -t ottla:0.3.0 .
#
# On x86-64 it needs a CPU with AVX2 (x86-64-v3); see .cargo/config.toml. The first build compiles RocksDB and all
# dependencies. Later builds reuse them from the cache mounts.
ARG RUST_IMAGE=rust:1.100-bookworm
ARG DEBIAN_IMAGE=debian:bookworm-slim

FROM ${RUST_IMAGE} AS build
RUN apt-get update \
    && apt-get install -y --no-install-recommends clang cmake libclang-dev libssl-dev pkg-config \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
# For `ottla --version`: --build-arg OTTLA_COMMIT=$(git rev-parse HEAD)
ARG OTTLA_COMMIT=
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/target \
    --mount=type=cache,target=/rocksdb \
    CARGO_TARGET_DIR=/target OTTLA_ROCKSDB_CACHE=/rocksdb cargo build --locked --profile dist -p ottla-broker \
    && cp /target/dist/ottla /ottla

FROM ${DEBIAN_IMAGE}
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates libssl3 openssl zlib1g \
    && rm -rf /var/lib/apt/lists/* \
    && groupadd --gid 10001 ottla \
    && useradd --uid 10001 --gid 10001 --home-dir /var/lib/ottla --no-create-home --shell /usr/sbin/nologin ottla \
    && install -d -o ottla -g ottla -m 0750 /var/lib/ottla
COPY --from=build /ottla /usr/bin/ottla
COPY deploy/docker/healthcheck /usr/bin/ottla-healthcheck
COPY deploy/docker/server.properties /etc/ottla/server.properties
USER 10001:10001
WORKDIR /var/lib/ottla
VOLUME /var/lib/ottla
EXPOSE 8081 9092 9644
HEALTHCHECK --interval=5s --timeout=5s --start-period=120s --retries=3 CMD ["/usr/bin/ottla-healthcheck"]
ENTRYPOINT ["/usr/bin/ottla"]
CMD ["server", "/etc/ottla/server.properties"]
