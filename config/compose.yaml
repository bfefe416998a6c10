# Three nodes with TLS on one machine: docker compose -f config/compose.yaml up --wait
# See docs/operations/containers.md.

name: kv

x-node: &node
  image: kv
  pull_policy: never # the certs service builds it
  command: ["--nodes", "1|kv1:8000,2|kv2:8000,3|kv3:8000"]
  depends_on:
    certs:
      condition: service_completed_successfully
  healthcheck:
    test: ["CMD", "kv-server", "health"]
    interval: 5s
    timeout: 10s
    start_period: 1m
  restart: unless-stopped
  # A node drains requests and flushes its writes. Killing it earlier loses nothing, but slows the next start.
  stop_grace_period: 5m
  read_only: true
  cap_drop: [ALL]
  ulimits:
    nofile: 65536

x-environment: &environment
  KV_CLUSTER_NAME: kv
  KV_LISTEN: "0.0.0.0:8000"
  KV_HTTP: "0.0.0.0:8098"
  KV_RESP: "0.0.0.0:6380"
  KV_DATA_DIR: /var/lib/kv/data
  # For `docker compose exec kv1 kv-cli status`.
  KV_TLS: /etc/kv/admin.pem

services:
  # Creates the CA and any missing certificates, as the user that runs the nodes, and exits.
  certs:
    image: kv
    build:
      context: ..
      dockerfile: Containerfile
    entrypoint:
      - kv-cli
      - certs
      - --dir=/etc/kv
      - --cluster-name=kv
      - --node=kv1
      - --node=kv2
      - --node=kv3
      - --host=localhost
      - --host=127.0.0.1
    environment:
      KV_SERVERS: "kv1:8000,kv2:8000,kv3:8000" # for --retire-authority
    volumes: ["certs:/etc/kv"]

  kv1:
    <<: *node
    environment:
      <<: *environment
      KV_ID: "1"
      KV_NODE_TLS: /etc/kv/kv1.pem
    ports: ["127.0.0.1:8000:8000", "127.0.0.1:8098:8098", "127.0.0.1:6380:6380"]
    volumes: ["data1:/var/lib/kv", "certs:/etc/kv:ro"]

  kv2:
    <<: *node
    environment:
      <<: *environment
      KV_ID: "2"
      KV_NODE_TLS: /etc/kv/kv2.pem
    ports: ["127.0.0.1:8001:8000", "127.0.0.1:8099:8098", "127.0.0.1:6381:6380"]
    volumes: ["data2:/var/lib/kv", "certs:/etc/kv:ro"]

  kv3:
    <<: *node
    environment:
      <<: *environment
      KV_ID: "3"
      KV_NODE_TLS: /etc/kv/kv3.pem
    ports: ["127.0.0.1:8002:8000", "127.0.0.1:8100:8098", "127.0.0.1:6382:6380"]
    volumes: ["data3:/var/lib/kv", "certs:/etc/kv:ro"]

volumes:
  certs:
  data1:
  data2:
  data3:
