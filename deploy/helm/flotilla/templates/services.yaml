{{- $nodes := dict "root" $ "role" "node" }}
{{- if not (.Values.witness).enabled }}
# The plain port of any ready node.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- include "flotilla.selector" $nodes | nindent 4 }}
  annotations: {{ toJson .Values.node.service.annotations }}
spec:
  type: {{ quote .Values.node.service.type }}
  selector: {{- include "flotilla.selector" $nodes | nindent 4 }}
  ports:
    - {name: resp, port: {{ int .Values.node.ports.resp }}}
    - {name: cluster-resp, port: {{ int .Values.node.ports.clusterResp }}}
    {{- with int .Values.node.ports.sentinel }}
    - {name: sentinel, port: {{ . }}}
    {{- end }}
    {{- with int .Values.node.ports.forwarding }}
    - {name: forwarding, port: {{ . }}}
    {{- end }}
    {{- with .Values.node.ports.api }}
    - {name: api, port: {{ int . }}}
    {{- end }}
{{- end }}
{{- range $role := list "pd" "node" "syncer" "witness" }}
{{- $of := dict "root" $ "role" $role }}
{{- $values := get $.Values $role }}
{{- $name := include "flotilla.name" $of }}
{{- $replicas := int (include "flotilla.replicas" $of) }}
{{- if $replicas }}
---
# A DNS name for each pod. Pods must find each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "flotilla.selector" $of | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "flotilla.selector" $of | nindent 4 }}
  ports:
    - {name: rpc, port: {{ int $values.ports.rpc }}}
    - {name: http, port: {{ int $values.ports.http }}}
{{- end }}
{{- if and $replicas ($values.external).type }}
{{- range $ordinal := until $replicas }}
---
# Other clusters, or their clients, dial each pod by itself.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ $ordinal }}-external
  labels: {{- include "flotilla.selector" $of | nindent 4 }}
  annotations: {{ toJson (default dict $values.external.annotations) }}
spec:
  type: {{ quote $values.external.type }}
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ $name }}-{{ $ordinal }}
  ports:
    {{- if eq $role "node" }}
    - {name: resp, port: {{ int $values.ports.resp }}}
    - {name: cluster-resp, port: {{ int $values.ports.clusterResp }}}
    {{- with int $values.ports.sentinel }}
    - {name: sentinel, port: {{ . }}}
    - {name: sentinel-replica, port: {{ add1 . }}}
    {{- end }}
    {{- with int $values.ports.forwarding }}
    - {name: forwarding, port: {{ . }}}
    {{- end }}
    {{- with int (fromToml $values.config).replica_port }}
    - {name: replica, port: {{ . }}}
    {{- end }}
    {{- else if ne $role "syncer" }}
    - {name: rpc, port: {{ int $values.ports.rpc }}}
    {{- else }}
    - {name: link, port: {{ int $values.ports.link }}, protocol: UDP}
    {{- end }}
{{- end }}
{{- end }}
{{- end }}
