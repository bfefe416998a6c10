{{/* The nodes that create the cluster. */}}
{{- define "kv.founders" -}}
{{- range $index := until (min .Values.nodes 3 | int) -}}
{{ if $index }},{{ end }}{{ add1 $index }}|{{ $.Release.Name }}-{{ $index }}.$(DOMAIN):8000
{{- end -}}
{{- end -}}

{{/* One line for each key of a map, which --set nests at the dots. Takes a prefix and the map. Omits nulls. */}}
{{- define "kv.settings" -}}
{{- $prefix := first . -}}
{{- range $key, $value := last . -}}
{{- if kindIs "map" $value -}}
{{ include "kv.settings" (list (print $prefix $key ".") $value) }}
{{- else if not (kindIs "invalid" $value) }}
{{ $prefix }}{{ $key }} = {{ toJson $value | replace "$" "$$" }}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "kv.pod" -}}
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
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
{{- range . }}
  - name: {{ quote . }}
{{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- end -}}

{{- define "kv.container" -}}
image: {{ quote .Values.image }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end -}}

{{- define "kv.backupPod" -}}
{{- $backup := .Values.backup -}}
{{- $name := .Release.Name -}}
{{- $mode := eq $backup.mode "continuous" | ternary "--follow" "--series" -}}
{{ include "kv.pod" . }}
containers:
  - name: backup
    {{- include "kv.container" . | nindent 4 }}
    command:
      [kv-cli, backup, $(BACKUP_PLACE), {{ $mode }}, --keep, "{{ int $backup.keep }}", --key-file, /etc/kv/backup.key]
    env:
      - {name: KV_SERVERS, value: "{{ $name }}:8000"}
      {{- if .Values.tls.enabled }}
      - {name: KV_TLS, value: /etc/kv/admin.pem}
      {{- else if .Values.password.secretName }}
      - name: KV_SECRET
        valueFrom:
          secretKeyRef: {name: {{ quote .Values.password.secretName }}, key: {{ quote .Values.password.key }}}
      {{- end }}
    envFrom:
      - secretRef: {name: {{ $backup.envSecretName | default (print $name "-backup-env") | quote }}}
    resources:
      requests: {cpu: 500m, memory: 256Mi}
    volumeMounts:
      - {name: keys, mountPath: /etc/kv, readOnly: true}
volumes:
  - name: keys
    secret:
      secretName: {{ $backup.keysSecretName | default (print $name "-backup-keys") | quote }}
      defaultMode: 288 # 0440
{{- end -}}
