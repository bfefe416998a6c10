# `make manifests` renders this from config/chart. See docs/operations/containers.md.
---
# Source: kv/templates/nodes.yaml
# Quorums of two out of three replicas tolerate one missing node.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kv
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: kv}
---
# Source: kv/templates/services.yaml
# Gives each pod the name POD.kv-peers.NAMESPACE.svc.
apiVersion: v1
kind: Service
metadata:
  name: kv-peers
spec:
  clusterIP: None
  # A node becomes ready only after it has reached its peers by these names.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: kv}
  ports:
    - {name: native, port: 8000}
---
# Source: kv/templates/services.yaml
# For applications. It routes only to nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: kv
spec:
  selector: {app.kubernetes.io/name: kv}
  ports:
    - {name: native, port: 8000}
    - {name: http, port: 8098}
    - {name: resp, port: 6380}

---
# Source: kv/templates/nodes.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kv
spec:
  serviceName: kv-peers
  replicas: 3
  # The first pod cannot become ready alone. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  # Time for a restarted node to receive its hints before the next one stops.
  minReadySeconds: 15
  selector:
    matchLabels: {app.kubernetes.io/name: kv}
  template:
    metadata:
      labels: {app.kubernetes.io/name: kv}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        # Makes the volumes and Secrets accessible to that user.
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      # A node drains requests and flushes its writes. Killing it earlier loses nothing, but slows the next start.
      terminationGracePeriodSeconds: 300
      affinity:
        podAntiAffinity:
          # In production, require this instead of preferring it.
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: kv}
      containers:
        - name: kv
          image: "registry.example.com/kv:latest"
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          # Replaces the image's default arguments, which start a development node.
          command: [kv-server]
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - {name: DOMAIN, value: "kv-peers.$(NAMESPACE).svc"}
            - {name: KV_CLUSTER_NAME, value: kv}
            # These create the cluster. Further pods join through them.
            - {name: KV_NODES, value: "1|kv-0.$(DOMAIN):8000,2|kv-1.$(DOMAIN):8000,3|kv-2.$(DOMAIN):8000"}
            - {name: KV_ID_FROM_HOSTNAME, value: "true"}
            - {name: KV_ADVERTISE, value: "$(POD).$(DOMAIN):8000"}
            - {name: KV_LISTEN, value: "0.0.0.0:8000"}
            - {name: KV_HTTP, value: "0.0.0.0:8098"}
            - {name: KV_RESP, value: "0.0.0.0:6380"}
            - {name: KV_DATA_DIR, value: /var/lib/kv/data}
            - {name: KV_NODE_TLS, value: /etc/kv}
            - {name: KV_LOG_FORMAT, value: json}
            # Any other keys, one per line. Without a CPU limit, a node would start one thread per core of the host.
            - name: KV_SET
              value: |
                arbiters = 2
          ports:
            - {name: native, containerPort: 8000}
            - {name: http, containerPort: 8098}
            - {name: resp, containerPort: 6380}
          # The health endpoints need neither TLS nor authentication. They open after the data directory, which may
          # take a while after a crash.
          startupProbe:
            httpGet: {path: /health/live, port: http}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 900
          livenessProbe:
            httpGet: {path: /health/live, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Also paces rolling updates: a new pod first waits for its lease and its links. Do not use /health/cluster,
          # which would empty the Service whenever one pod is down.
          readinessProbe:
            httpGet: {path: /health/ready, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            # Keeps serving until the Service has stopped routing to this pod.
            preStop:
              exec:
                command: [sleep, "5"]
          resources:
            requests: {cpu: 500m, memory: 2Gi}
            # Without a limit, a node would size its caches by the memory of the host.
            limits: {memory: 2Gi}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kv}
            # Without subPath, so that the node sees renewed certificates.
            - {name: tls, mountPath: /etc/kv, readOnly: true}
      volumes:
        - name: tls
          secret:
            secretName: "kv-tls"
            defaultMode: 288 # 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}

---
# Source: kv/templates/backup.yaml
# It needs two Secrets and `suspend: false`; see "Schedule" in docs/operations/backup.md.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: kv-backup
spec:
  suspend: true
  schedule: "17 */6 * * *"
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 3600
  jobTemplate:
    spec:
      # A run that hangs must end before the next one can start.
      activeDeadlineSeconds: 18000
      backoffLimit: 3
      # These exit codes usually need an operator, so they wait for the schedule.
      podFailurePolicy:
        rules:
          - action: FailJob
            onExitCodes: {operator: In, values: [2, 6]}
      template:
        metadata:
          labels: {app.kubernetes.io/name: kv-backup}
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 999
            runAsGroup: 999
            # Makes the volumes and Secrets accessible to that user.
            fsGroup: 999
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: "registry.example.com/kv:latest"
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities:
                  drop: [ALL]
              command:
                [kv-cli, backup, $(BACKUP_PLACE), --series, --keep, "28", --key-file, /etc/kv/backup.key]
              env:
                - {name: KV_SERVERS, value: "kv:8000"}
                - {name: KV_TLS, value: /etc/kv/admin.pem}
              envFrom:
                - secretRef: {name: "kv-backup-env"}
              resources:
                requests: {cpu: 500m, memory: 256Mi}
              volumeMounts:
                - {name: keys, mountPath: /etc/kv, readOnly: true}
          volumes:
            - name: keys
              secret:
                secretName: "kv-backup-keys"
                defaultMode: 288 # 0440
