# podman build -t kv . && podman run --rm -v kv:/var/lib/kv -p 8000:8000 -p 8098:8098 -p 6380:6380 kv
# After `make dist`, `--build-arg PROGRAMS=dist` takes the programs from its archive instead of compiling them.
ARG PROGRAMS=build

FROM docker.io/library/rust:1-bookworm AS build
WORKDIR /kv
COPY . .
RUN cargo install --locked --path . --root /usr/local

FROM docker.io/library/debian:bookworm-slim AS dist
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates
COPY target/dist/kv-*.tar.gz /tmp/kv.tar.gz
# The second command fails if the programs were built for a newer glibc or another processor.
RUN tar -xf /tmp/kv.tar.gz -C /usr/local --strip-components=1 && kv-server --version

FROM ${PROGRAMS} AS programs

# A replacement for the redis and valkey images: podman build --target redis -t kv-redis .
FROM docker.io/library/debian:bookworm-slim AS redis
# The user has the ID that it has in those images, and exists before the package would choose another.
RUN groupadd --system --gid 999 redis \
    && useradd --system --uid 999 --gid redis --home-dir /data redis \
    && apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates redis-tools \
    && rm -rf /var/lib/apt/lists \
    && install -d -o redis -g redis /data \
    && ln -s kv-server /usr/local/bin/redis-server \
    && ln -s kv-server /usr/local/bin/valkey-server \
    && ln -s /usr/bin/redis-cli /usr/local/bin/redis-cli \
    && ln -s /usr/bin/redis-cli /usr/local/bin/valkey-cli
COPY --from=programs /usr/local/bin/kv-server /usr/local/bin/kv-cli /usr/local/bin/
COPY config/redis-entrypoint.sh /usr/local/bin/docker-entrypoint.sh
ENV KV_PROTECTED_MODE_DEFAULT=no KV_NODE_DIR=/data
WORKDIR /data
VOLUME /data
EXPOSE 6379
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["redis-server"]

# The default target.
FROM docker.io/library/debian:bookworm-slim AS kv
COPY --from=programs /usr/local/bin/kv-server /usr/local/bin/kv-cli /usr/local/bin/
# For backups to S3.
COPY --from=programs /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY config/reference.toml /usr/share/doc/kv/
# Fixed IDs, so that mounted keys and volumes can be given to this user. A new volume inherits its mount point's owner.
RUN groupadd --system --gid 999 kv \
    && useradd --system --uid 999 --gid kv --home-dir /var/lib/kv kv \
    && install -d -o kv -g kv -m 700 /var/lib/kv \
    && install -d -o kv -g kv /etc/kv \
    && ln -s kv-server /usr/local/bin/redis-server
USER 999:999
WORKDIR /var/lib/kv
VOLUME /var/lib/kv
EXPOSE 8000 8098 6380 6379
STOPSIGNAL SIGTERM
# Default: a single node without TLS. Its password is in KV_PASSWORD or KV_PASSWORD_FILE, or else is generated and
# printed once. For a cluster, see docs/operations/containers.md.
ENTRYPOINT ["kv-server"]
CMD ["--dev", "--insecure", "--generate-password", "/var/lib/kv/password", "--data-dir", "/var/lib/kv/dev", "--listen", "0.0.0.0:8000", "--http", "0.0.0.0:8098", "--resp", "0.0.0.0:6380"]
