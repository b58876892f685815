{{- range $role := list "pd" "node" "syncer" "witness" }}
{{- $of := dict "root" $ "role" $role }}
{{- $values := get $.Values $role }}
{{- $name := include "flotilla.name" $of }}
{{- $replicas := int (include "flotilla.replicas" $of) }}
{{- if $replicas }}
{{- $restartedAt := include "flotilla.restartedAt" (dict "root" $ "role" $role "replicas" $replicas) }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "flotilla.selector" $of | nindent 4 }}
  {{- with $restartedAt }}
  annotations: {flotilla/restartedAt: {{ quote . }}}
  {{- end }}
spec:
  serviceName: {{ $name }}
  replicas: {{ $replicas }}
  # No node is ready before a majority runs.
  podManagementPolicy: Parallel
  {{- if and (eq $role "node") (include "flotilla.hasUpdater" $) }}
  # See updater.yaml. With a client-side apply, the null does the work of its hook.
  updateStrategy: {type: OnDelete, rollingUpdate: null}
  {{- end }}
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "flotilla.selector" $of | nindent 6 }}
  template:
    metadata:
      labels: {{- include "flotilla.selector" $of | nindent 8 }}
      annotations:
        # Of the first pod's file, so that a change of settings restarts pods and scaling does not.
        checksum/config: {{ include "flotilla.config" (dict "root" $ "role" $role "ordinal" 0) | sha256sum | quote }}
        {{- if eq $role "pd" }}
        checksum/topology: {{ sha256sum $.Values.topology | quote }}
        {{- else if or (eq $role "syncer") ($values.external).addresses }}
        checksum/addresses: {{ toJson $values.external.addresses | sha256sum | quote }}
        {{- end }}
        flotilla/cluster: {{ include "flotilla.cluster" $ | quote }}
        prometheus.io/scrape: "true"
        prometheus.io/port: {{ int $values.ports.http | quote }}
        {{- with $restartedAt }}
        kubectl.kubernetes.io/restartedAt: {{ quote . }}
        {{- end }}
    spec:
      {{- include "flotilla.pod" (dict "root" $ "values" $values) | nindent 6 }}
      {{- with $values.spreadBy }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: {{ quote . }}
              labelSelector:
                matchLabels: {{- include "flotilla.selector" $of | nindent 18 }}
      {{- end }}
      containers:
        - name: {{ $role }}
          {{- include "flotilla.container" (dict "root" $ "values" $values) | nindent 10 }}
          args: [{{ $role }}, --config, "/etc/flotilla/config/$(POD_NAME).toml"]
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          ports:
            {{- range $port, $number := $values.ports }}
            {{- if or (ne $port "sentinel") (int $number) }}
            - name: {{ kebabcase $port }}
              containerPort: {{ int $number }}
              protocol: {{ ternary "UDP" "TCP" (eq $port "link") }}
            {{- end }}
            {{- end }}
          # Generous, because a new process is not healthy until it has reached PD.
          startupProbe:
            httpGet: {path: /health, port: http}
            periodSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: {path: /health, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            # A syncer is not ready while a peer is down, which must not block its update.
            httpGet: {path: {{ $values.readinessPath | default (get (dict "node" "/serving" "pd" "/ready" "syncer" "/health" "witness" "/ready") $role) | quote }}, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
          volumeMounts:
            - {name: data, mountPath: /var/lib/flotilla}
            - {name: config, mountPath: /etc/flotilla/config, readOnly: true}
            - {name: tls, mountPath: /etc/flotilla/tls, readOnly: true}
            {{- if $values.passwordSecret }}
            - {name: password, mountPath: /etc/flotilla/password, readOnly: true}
            {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ $name }}}
        - name: tls
          secret:
            secretName: {{ default (print $name "-tls") $values.tlsSecret | quote }}
            defaultMode: 0440
        {{- with $values.passwordSecret }}
        - name: password
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
  {{- include "flotilla.claim" (dict "root" $ "values" $values) | nindent 2 }}
{{- /* The budget of an only pod would allow its eviction while it is ready, and refuse it while it
is not, which protects nothing and blocks `kubectl drain`. */}}
{{- if gt $replicas 1 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "flotilla.selector" $of | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "flotilla.selector" $of | nindent 6 }}
{{- end }}
{{- end }}
{{- end }}
