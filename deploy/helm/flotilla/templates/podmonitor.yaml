{{- if (.Values.podMonitor).enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{ toJson .Values.podMonitor.labels }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: flotilla
      app.kubernetes.io/instance: {{ .Release.Name | quote }}
  podMetricsEndpoints:
    - port: http
      interval: 15s
      # The Operator labels each target with its Kubernetes `namespace`. Without this, that would
      # replace the label of the same name by which the alert rules tell Flotilla's namespaces apart.
      honorLabels: true
      # The alert rules need `job` and `cluster`.
      relabelings:
        - {targetLabel: job, replacement: flotilla}
        - {targetLabel: cluster, replacement: {{ include "flotilla.cluster" . | quote }}}
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
        - {targetLabel: process, sourceLabels: [__meta_kubernetes_pod_container_name]}
{{- end }}
