{{- if .Values.disruptionBudget }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "revstore.name" . }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "revstore.labels" . }}
{{- end }}
