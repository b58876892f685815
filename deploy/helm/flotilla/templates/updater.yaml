{{- /*
With the policy Parallel, a rolling update of Kubernetes ignores pods of lower ordinals that are
down. So the nodes have the strategy OnDelete, and this pod deletes them.

A preStop hook would ask too late: its pod has left the Service, cannot be kept by a rollback, and
is killed after the grace period whatever the answer. It would also hold up an uninstall.
*/}}
{{- if include "flotilla.hasUpdater" . }}
{{- $of := dict "root" $ "role" "updater" }}
{{- $name := include "flotilla.name" $of }}
{{- $nodes := include "flotilla.name" (dict "root" $ "role" "node") }}
{{- $script := .Files.Get "files/updater.sh" }}
{{- $values := pick .Values.pd "nodeSelector" "tolerations" }}
{{- $_ := set $values "resources" (default .Values.pd.resources (.Values.updater).resources) }}
{{- /* Without the lines that change when volumes grow, which restarts no server. */}}
{{- $servers := include (print .Template.BasePath "/statefulsets.yaml") . }}
{{- $servers = regexReplaceAll `\n.*(requests: \{storage|/restartedAt): .*` $servers "" }}
{{- $pods := list }}
{{- range until (int .Values.node.replicas) }}
  {{- $pods = append $pods (printf "%s-%d" $nodes .) }}
{{- end }}
{{- $pds := list }}
{{- range until (int .Values.pd.replicas) }}
  {{- $host := include "flotilla.host" (dict "root" $ "role" "pd" "ordinal" .) }}
  {{- $pds = append $pds (printf "%s:%d" $host (int $.Values.pd.ports.http)) }}
{{- end }}
{{ include "flotilla.updaterAccount" $of }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: [{{ $nodes }}]}
  - {apiGroups: [""], resources: [pods], verbs: [get, delete], resourceNames: {{ toJson $pods }}}
  - {apiGroups: [""], resources: [pods/eviction], verbs: [create], resourceNames: {{ toJson $pods }}}
---
# Unlike a Deployment, a StatefulSet never runs two at once.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "flotilla.selector" $of | nindent 4 }}
spec:
  serviceName: {{ $name }}
  replicas: 1
  # So that an update also replaces a pod that is not ready. Kubernetes 1.35.0 to 1.35.3 do not.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "flotilla.selector" $of | nindent 6 }}
  template:
    metadata:
      labels: {{- include "flotilla.selector" $of | nindent 8 }}
      annotations:
        # Helm's --wait skips a StatefulSet with OnDelete. It waits for this pod instead, which
        # restarts with each change, and is ready once the nodes are.
        checksum/servers: {{ sha256sum $servers | quote }}
        checksum/script: {{ sha256sum $script | quote }}
    spec:
      {{- include "flotilla.pod" (dict "root" $ "values" $values "hasToken" true) | nindent 6 }}
      serviceAccountName: {{ $name }}
      containers:
        - name: updater
          {{- include "flotilla.container" (dict "root" $ "values" $values) | nindent 10 }}
          command:
            - /opt/flotilla/updater
            - run
          env:
            - {name: NODES, value: {{ $nodes }}}
            - {name: PDS, value: {{ join " " $pds | quote }}}
          readinessProbe:
            exec: {command: [/opt/flotilla/updater, check]}
            periodSeconds: 10
            timeoutSeconds: 15
          volumeMounts:
            - {name: script, mountPath: /opt/flotilla, readOnly: true}
            - {name: scratch, mountPath: /tmp}
      volumes:
        - {name: scratch, emptyDir: {}}
        - name: script
          configMap: {name: {{ $name }}, defaultMode: 0555}
{{- /*
Kubernetes gave a StatefulSet without an updater the field rollingUpdate, which OnDelete forbids.
Helm 4's server-side apply cannot remove a field that it never set, so a hook does that once.
*/}}
{{- if (((lookup "apps/v1" "StatefulSet" .Release.Namespace $nodes).spec).updateStrategy).rollingUpdate }}
{{- $hook := dict "helm.sh/hook" "pre-upgrade,pre-rollback" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- $of = dict "root" $ "role" "prepare" "annotations" $hook }}
{{- $name = include "flotilla.name" $of }}
---
{{ include "flotilla.updaterAccount" $of }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], verbs: [patch], resourceNames: [{{ $nodes }}]}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}
  labels: {{- include "flotilla.selector" $of | nindent 4 }}
  annotations: {{ merge (dict "helm.sh/hook-weight" "1") $hook | toJson }}
spec:
  {{- include "flotilla.pod" (dict "root" $ "values" $values "hasToken" true) | nindent 2 }}
  serviceAccountName: {{ $name }}
  restartPolicy: OnFailure
  containers:
    - name: updater
      {{- include "flotilla.container" (dict "root" $ "values" $values) | nindent 6 }}
      command: [/opt/flotilla/updater, prepare]
      env:
        - {name: NODES, value: {{ $nodes }}}
      volumeMounts:
        - {name: script, mountPath: /opt/flotilla, readOnly: true}
  volumes:
    - name: script
      configMap: {name: {{ $name }}, defaultMode: 0555}
{{- end }}
{{- end }}
