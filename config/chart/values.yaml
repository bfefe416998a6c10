# The release's name is that of the cluster and of its Service. See docs/operations/containers.md.

# KV publishes no image. Build the Containerfile, and push it to your registry.
image: registry.example.com/kv:latest
# The names of Secrets with credentials for that registry.
imagePullSecrets: []

# The first three create the cluster. Further nodes get their data from `kv-cli cluster grow`.
nodes: 3
# Whether two nodes may share a host. Set it to false in production.
shareHosts: true
nodeSelector: {}
tolerations: []

# Each node's volume. Kubernetes does not let an upgrade change these.
storage:
  size: 10Gi
  # Empty for the default class.
  className: ""

# Each node's request and limit, from which it sizes its caches.
memory: 2Gi
# Each node's CPU request, and its threads for requests.
cpu: 500m
eventLoops: 2

tls:
  # With false and without a password, every pod of the Kubernetes cluster can use and administer KV.
  enabled: true
  # A Secret with tls.pem, or with tls.crt, tls.key and ca.crt. Empty for RELEASE-tls.
  secretName: ""

# Admits Redis clients with a password and without TLS, as `requirepass` does. With tls.enabled, the other ports still
# require TLS. Otherwise they require this password, as that of the user `default`.
password:
  # A Secret with the password, which must have no line break and no '''. Empty for none.
  secretName: ""
  key: password

# With false, the Redis databases of a new cluster are ordinary buckets, which are atomic only for each key.
transactionalDatabases: true

# Any other keys of config/reference.toml, such as {storage.sync: interval}. At most three nodes create the
# cluster, so `replication` cannot exceed 3 here.
settings: {}

backup:
  # none, scheduled, or continuous for recovery to a point in time.
  mode: none
  # Only for scheduled backups. A continuous archive adds a backup every six hours.
  schedule: "17 */6 * * *"
  keep: 28
  # A Secret with BACKUP_PLACE and the AWS_* variables. Empty for RELEASE-backup-env.
  envSecretName: ""
  # A Secret with admin.pem and backup.key. Empty for RELEASE-backup-keys.
  keysSecretName: ""

# Needs the Prometheus Operator.
monitoring:
  enabled: false
  # With TLS or a password, a Secret with the username and password of a user with the watch permission, and for TLS
  # with ca.crt. Empty for RELEASE-monitoring.
  secretName: ""
  # The labels by which your Prometheus selects monitors and rules.
  labels: {}
  # The alerts: pass --set-file monitoring.rules=config/alerts.yaml, for only one release.
  rules: ""
