{{- $network := include "revstore.network" . | fromJson }}
{{- if $network.isEnabled }}
# This policy cuts off every client that it does not list; see networkPolicy in values.yaml.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "revstore.name" . }}
spec:
  podSelector:
    matchLabels: {{ include "revstore.labels" . }}
  policyTypes: [Ingress]
  ingress:
    # The peer port gives full access, so it is only for the members and the hooks.
    - ports: [{port: 2379}, {port: 2380}]
      from:
        - podSelector:
            matchLabels: {{ include "revstore.labels" . }}
        - podSelector:
            matchLabels: {{ include "revstore.jobLabels" . }}
    - ports: [{port: 2379}]
      from:
        - podSelector:
            matchLabels: { {{- include "revstore.clientLabel" . | quote }}: "true"}
        {{- range $network.clients }}
        - {{ toJson . }}
        {{- end }}
    # Probes and metrics show no keys, and Prometheus may run in any namespace.
    - ports: [{port: 2381}]
{{- end }}
