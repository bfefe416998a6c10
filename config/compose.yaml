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
  KV_NODE_TLS: /etc/kv/tls.pem

services:
  # Creates the CA and any missing certificates, gives each service only its own file, and exits. No other service
  # mounts the CA's key.
  certs:
    image: kv
    build:
      context: ..
      dockerfile: Containerfile
    # The volumes under /mnt belong to root when they are new.
    user: root
    cap_drop: [ALL]
    cap_add: [CHOWN, DAC_OVERRIDE]
    entrypoint:
      - /bin/sh
      - -ec
      - |
        kv-cli certs --dir /etc/kv --cluster-name kv --node kv1 --node kv2 --node kv3 \
          --host localhost --host 127.0.0.1 "$$@"
        umask 077
        deliver() {
          cp "/etc/kv/$$1" "$$2.new"
          chown --reference /etc/kv "$$2.new"
          # A running node must not reload half a file.
          mv "$$2.new" "$$2"
        }
        deliver kv1.pem /mnt/kv1/tls.pem
        deliver kv2.pem /mnt/kv2/tls.pem
        deliver kv3.pem /mnt/kv3/tls.pem
        deliver admin.pem /mnt/admin/admin.pem
      - certs
    environment:
      KV_SERVERS: &servers "kv1:8000,kv2:8000,kv3:8000" # for --retire-authority
    volumes: ["certs:/etc/kv", "tls1:/mnt/kv1", "tls2:/mnt/kv2", "tls3:/mnt/kv3", "admin:/mnt/admin"]

  # kv-cli as the administrator: docker compose run --rm cli status
  cli:
    image: kv
    pull_policy: never
    profiles: [cli] # `up` does not start it
    entrypoint: [kv-cli]
    cap_drop: [ALL]
    environment:
      KV_SERVERS: *servers
      KV_TLS: /etc/kv/admin.pem
    volumes: ["admin:/etc/kv:ro"]

  kv1:
    <<: *node
    environment:
      <<: *environment
      KV_ID: "1"
    ports: ["127.0.0.1:8000:8000", "127.0.0.1:8098:8098", "127.0.0.1:6380:6380"]
    volumes: ["data1:/var/lib/kv", "tls1:/etc/kv:ro"]

  kv2:
    <<: *node
    environment:
      <<: *environment
      KV_ID: "2"
    ports: ["127.0.0.1:8001:8000", "127.0.0.1:8099:8098", "127.0.0.1:6381:6380"]
    volumes: ["data2:/var/lib/kv", "tls2:/etc/kv:ro"]

  kv3:
    <<: *node
    environment:
      <<: *environment
      KV_ID: "3"
    ports: ["127.0.0.1:8002:8000", "127.0.0.1:8100:8098", "127.0.0.1:6382:6380"]
    volumes: ["data3:/var/lib/kv", "tls3:/etc/kv:ro"]

volumes:
  certs:
  admin:
  tls1:
  tls2:
  tls3:
  data1:
  data2:
  data3:
