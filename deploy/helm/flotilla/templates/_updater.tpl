{{/* The account and script of a pod that runs updater.sh. It ends with a Role, to which the caller
adds `rules`. Takes a dict with `root`, `role` and perhaps `annotations`. */}}
{{- define "flotilla.updaterAccount" -}}
{{- $name := include "flotilla.name" . -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "flotilla.selector" . | nindent 4 }}
  annotations: {{ toJson (default dict .annotations) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels: {{- include "flotilla.selector" . | nindent 4 }}
  annotations: {{ toJson (default dict .annotations) }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .root.Release.Namespace }}}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "flotilla.selector" . | nindent 4 }}
  annotations: {{ toJson (default dict .annotations) }}
data:
  updater: {{ .root.Files.Get "files/updater.sh" | toJson }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels: {{- include "flotilla.selector" . | nindent 4 }}
  annotations: {{ toJson (default dict .annotations) }}
{{- end }}
