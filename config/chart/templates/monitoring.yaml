{{- if .Values.monitoring.enabled -}}
{{- $name := .Release.Name -}}
{{- $secret := .Values.monitoring.secretName | default (print $name "-monitoring") | quote -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: {{ $name }}}
  podMetricsEndpoints:
    - port: http
      interval: 15s
      relabelings:
        # The alerts select the jobs kv and kv-NAME.
        - {targetLabel: job, replacement: {{ eq $name "kv" | ternary "kv" (print "kv-" $name) }}}
        # A pod keeps its name, but not its address.
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
      {{- if .Values.tls.enabled }}
      scheme: https
      tlsConfig:
        # Every node's certificate has this name.
        serverName: node.kv.internal
        ca:
          secret: {name: {{ $secret }}, key: ca.crt}
      {{- end }}
      {{- if or .Values.tls.enabled .Values.password.secretName }}
      basicAuth:
        username: {name: {{ $secret }}, key: username}
        password: {name: {{ $secret }}, key: password}
      {{- end }}
{{- with .Values.monitoring.rules }}
{{- if not (hasKey (fromYaml .) "groups") }}
{{- fail "monitoring.rules must be the text of a rule file: pass --set-file monitoring.rules=config/alerts.yaml" }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{ toJson $.Values.monitoring.labels }}
spec:
  {{- nindent 2 . }}
{{- end }}
{{- end }}
