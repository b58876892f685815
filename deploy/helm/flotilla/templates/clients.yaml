{{- /* The pods that run the command line, by component: archivers, exporters and the tools pod. */}}
{{- $pods := dict }}
{{- range $kind, $verb := dict "archiver" "backup" "exporter" "export" }}
  {{- range $name, $own := default dict (get $.Values (print $kind "s")) }}
    {{- if not (regexMatch "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$" $name) }}
      {{- fail (printf "%ss.%s: a name has only lowercase letters, digits and hyphens" $kind $name) }}
    {{- end }}
    {{- $own = default dict $own }}
    {{- $out := default "/var/lib/flotilla/data" $own.out }}
    {{- if not (or (hasPrefix "/var/lib/flotilla/" $out) (and (eq $kind "archiver") (hasPrefix "s3://" $out))) }}
      {{- fail (printf "%ss.%s.out must be below /var/lib/flotilla/, or an archiver's S3 URL" $kind $name) }}
    {{- end }}
    {{- $command := concat (list "flotilla" $verb "--follow" (print "--out=" $out)) (toStrings (default list $own.options)) }}
    {{- $_ := set $pods (print $kind "-" $name) (dict "own" (omit $own "out" "options") "command" $command "stores" (hasPrefix "/" $out)) }}
  {{- end }}
{{- end }}
{{- if (.Values.tools).enabled }}
  {{- $idle := list "sh" "-c" "trap exit TERM; sleep infinity & wait" }}
  {{- $_ := set $pods "tools" (dict "own" (omit .Values.tools "enabled") "command" $idle "stores" true) }}
{{- end }}
{{- if $pods }}
{{- $pds := list }}
{{- range $ordinal := until (int .Values.pd.replicas) }}
  {{- $host := include "flotilla.host" (dict "root" $ "role" "pd" "ordinal" $ordinal) }}
  {{- $pds = append $pds (dict "rpc" (printf "%s:%d" $host (int $.Values.pd.ports.rpc))) }}
{{- end }}
{{- $tls := dict "ca" "/etc/flotilla/tls/ca.pem" "cert" "/etc/flotilla/tls/client-tools.pem" "key" "/etc/flotilla/tls/client-tools.key" }}
{{- $state := toJson (dict "clusters" (list (dict "name" (toString .Values.cluster.name) "id" (int .Values.cluster.id) "pd" $pds "client" $tls))) }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-client
  labels: {{- include "flotilla.selector" (dict "root" $ "role" "client") | nindent 4 }}
data:
  clusters.json: {{ toJson $state }}
{{- range $role, $pod := $pods }}
{{- range $key, $_ := $pod.own }}
  {{- if not (hasKey $.Values.client $key) }}
    {{- fail (printf "%s has the unknown key %s: see values.yaml" $role $key) }}
  {{- end }}
{{- end }}
{{- $of := dict "root" $ "role" $role }}
{{- $values := mustMergeOverwrite (deepCopy $.Values.client) $pod.own }}
{{- $restartedAt := include "flotilla.restartedAt" (dict "root" $ "role" $role "replicas" 1) }}
---
# Unlike a Deployment, a StatefulSet never runs two writers at once.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "flotilla.name" $of }}
  labels: {{- include "flotilla.selector" $of | nindent 4 }}
  {{- with $restartedAt }}
  annotations: {flotilla/restartedAt: {{ quote . }}}
  {{- end }}
spec:
  serviceName: {{ include "flotilla.name" $of }}
  replicas: 1
  # So that an update also replaces a pod that keeps failing.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "flotilla.selector" $of | nindent 6 }}
  template:
    metadata:
      labels: {{- include "flotilla.selector" $of | nindent 8 }}
      annotations:
        checksum/config: {{ sha256sum $state | quote }}
        {{- with $restartedAt }}
        kubectl.kubernetes.io/restartedAt: {{ quote . }}
        {{- end }}
    spec:
      {{- include "flotilla.pod" (dict "root" $ "values" $values) | nindent 6 }}
      {{- with $values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      containers:
        - name: flotilla
          {{- include "flotilla.container" (dict "root" $ "values" $values) | nindent 10 }}
          {{- /* Kubernetes would expand $(NAME). */}}
          command: {{ toJson $pod.command | replace "$" "$$" }}
          env:
            - {name: FLOTILLA_STATE, value: /etc/flotilla/config/clusters.json}
          {{- with $values.envSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/flotilla}
            - {name: scratch, mountPath: /tmp}
            - {name: config, mountPath: /etc/flotilla/config, readOnly: true}
            - {name: tls, mountPath: /etc/flotilla/tls, readOnly: true}
      volumes:
        - {name: scratch, emptyDir: {}}
        - name: config
          configMap: {name: {{ $.Release.Name }}-client}
        - name: tls
          secret:
            secretName: {{ default (print $.Release.Name "-client-tls") $values.tlsSecret | quote }}
            defaultMode: 0440
  {{- if $values.storage.existingClaim }}
        - name: data
          persistentVolumeClaim: {claimName: {{ quote $values.storage.existingClaim }}}
  {{- else if not $pod.stores }}
        - {name: data, emptyDir: {}}
  {{- else }}
  {{- include "flotilla.claim" (dict "values" $values) | nindent 2 }}
  {{- end }}
{{- end }}
{{- end }}
