{{- $name := print .Release.Name "-backup" -}}
{{- if eq .Values.backup.mode "continuous" -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
spec:
  # A place must have only one archiver, also during an update.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {app.kubernetes.io/name: {{ $name }}}
  template:
    metadata:
      labels: {app.kubernetes.io/name: {{ $name }}}
    spec:
      {{- include "kv.backupPod" . | nindent 6 }}
{{- else -}}
# It needs two Secrets and `suspend: false`; see "Schedule" in docs/operations/backup.md.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}
spec:
  suspend: {{ eq .Values.backup.mode "none" }}
  schedule: {{ quote .Values.backup.schedule }}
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
          labels: {app.kubernetes.io/name: {{ $name }}}
        spec:
          restartPolicy: Never
          {{- include "kv.backupPod" . | nindent 10 }}
{{- end }}
