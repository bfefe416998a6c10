{{- $name := .Release.Name -}}
# Quorums of two out of three replicas tolerate one missing node.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: {{ $name }}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ int .Values.nodes }}
  # The first pod cannot become ready alone. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  # Time for a restarted node to receive its hints before the next one stops.
  minReadySeconds: 15
  selector:
    matchLabels: {app.kubernetes.io/name: {{ $name }}}
  template:
    metadata:
      labels: {app.kubernetes.io/name: {{ $name }}}
    spec:
      {{- include "kv.pod" . | nindent 6 }}
      # A node drains requests and flushes its writes. Killing it earlier loses nothing, but slows the next start.
      terminationGracePeriodSeconds: 300
      affinity:
        podAntiAffinity:
          {{- if .Values.shareHosts }}
          # In production, require this instead of preferring it.
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: {{ $name }}}
          {{- else }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: {{ $name }}}
          {{- end }}
      containers:
        - name: kv
          {{- include "kv.container" . | nindent 10 }}
          # Replaces the image's default arguments, which start a development node.
          command: [kv-server]
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            {{- with .Values.password }}
            {{- if .secretName }}
            - name: PASSWORD
              valueFrom:
                secretKeyRef: {name: {{ quote .secretName }}, key: {{ quote .key }}}
            {{- end }}
            {{- end }}
            - {name: DOMAIN, value: "{{ $name }}-peers.$(NAMESPACE).svc"}
            - {name: KV_CLUSTER_NAME, value: {{ $name }}}
            # These create the cluster. Further pods join through them.
            - {name: KV_NODES, value: "{{ include "kv.founders" . }}"}
            - {name: KV_ID_FROM_HOSTNAME, value: "true"}
            - {name: KV_ADVERTISE, value: "$(POD).$(DOMAIN):8000"}
            - {name: KV_LISTEN, value: "0.0.0.0:8000"}
            - {name: KV_HTTP, value: "0.0.0.0:8098"}
            - {name: KV_RESP, value: "0.0.0.0:6380"}
            - {name: KV_DATA_DIR, value: /var/lib/kv/data}
            {{- if .Values.tls.enabled }}
            - {name: KV_NODE_TLS, value: /etc/kv}
            {{- else }}
            - {name: KV_INSECURE, value: "true"}
            {{- end }}
            - {name: KV_LOG_FORMAT, value: json}
            # Any other keys, one per line. Without a CPU limit, a node would start one thread per core of the host.
            - name: KV_SET
              value: |
                arbiters = {{ int .Values.eventLoops }}
                {{- if not .Values.transactionalDatabases }}
                transactional_databases = false
                {{- end }}
                {{- if .Values.password.secretName }}
                resp.plaintext = true
                resp.password = '''$(PASSWORD)'''
                {{- end }}
                {{- with include "kv.settings" (list "" .Values.settings) | trim }}
                {{- nindent 16 . }}
                {{- end }}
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
            requests: {cpu: {{ .Values.cpu }}, memory: {{ .Values.memory }}}
            # Without a limit, a node would size its caches by the memory of the host.
            limits: {memory: {{ .Values.memory }}}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kv}
      {{- if .Values.tls.enabled }}
            # Without subPath, so that the node sees renewed certificates.
            - {name: tls, mountPath: /etc/kv, readOnly: true}
      volumes:
        - name: tls
          secret:
            secretName: {{ .Values.tls.secretName | default (print $name "-tls") | quote }}
            defaultMode: 288 # 0440
      {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
