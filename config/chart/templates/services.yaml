{{- $name := .Release.Name -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$" $name) }}
{{- fail "the release's name must be a DNS label of up to 40 characters that starts with a letter" }}
{{- else if has $name (list "y" "n" "yes" "no" "on" "off" "true" "false" "null") }}
{{- fail "the release's name must not be a word that YAML reads as a boolean or as null" }}
{{- end -}}
# Gives each pod the name POD.{{ $name }}-peers.NAMESPACE.svc.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-peers
spec:
  clusterIP: None
  # A node becomes ready only after it has reached its peers by these names.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: {{ $name }}}
  ports:
    - {name: native, port: 8000}
---
# For applications. It routes only to nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
spec:
  selector: {app.kubernetes.io/name: {{ $name }}}
  ports:
    - {name: native, port: 8000}
    - {name: http, port: 8098}
    - {name: resp, port: 6380}
