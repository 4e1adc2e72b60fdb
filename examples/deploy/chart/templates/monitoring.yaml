{{- if .Values.monitoring.podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "revstore.name" . }}
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  selector:
    matchLabels: {{ include "revstore.labels" . }}
  podMetricsEndpoints:
    - port: metrics
{{- end }}
{{- if .Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "revstore.name" . }}
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  {{- $runbook := .Values.monitoring.runbookUrl | default "docs/monitoring.md" }}
  {{- .Files.Get "files/alerts.yaml" | replace "docs/monitoring.md#" (print $runbook "#") | nindent 2 }}
{{- end }}
