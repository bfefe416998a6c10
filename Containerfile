# podman build -t kv . && podman run --rm -p 8000:8000 -p 8098:8098 -p 6380:6380 kv
FROM docker.io/library/rust:1-bookworm AS build
WORKDIR /kv
COPY . .
RUN cargo install --locked --path . --root /usr/local

FROM docker.io/library/debian:bookworm-slim
COPY --from=build /usr/local/bin/kv-server /usr/local/bin/kv-cli /usr/local/bin/
COPY config/reference.toml /usr/share/doc/kv/
RUN useradd --system --create-home --home-dir /var/lib/kv kv
USER kv
WORKDIR /var/lib/kv
VOLUME /var/lib/kv
EXPOSE 8000 8098 6380
STOPSIGNAL SIGTERM
# Default: a single node without authentication. For a cluster node: -v ./kv:/etc/kv kv --config /etc/kv/node1.toml
ENTRYPOINT ["kv-server"]
CMD ["--dev", "--insecure", "--data-dir", "/var/lib/kv/dev", "--listen", "0.0.0.0:8000", "--http", "0.0.0.0:8098", "--resp", "0.0.0.0:6380"]
