{{- $name := include "revstore.name" . }}
{{- if .Values.tls.issuer.name }}
{{- range list "server" "peer" }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-{{ . }}
spec:
  secretName: {{ include "revstore.tlsSecret" (list $ .) }}
  issuerRef: {{ toJson $.Values.tls.issuer }}
  commonName: {{ $name }}-{{ . }}
  usages: [digital signature, key encipherment, server auth, client auth]
  dnsNames:
    - "*.{{ include "revstore.domain" $ }}"
    {{- if eq . "server" }}
    - {{ $name }}
    - {{ $name }}.{{ $.Release.Namespace }}
    - {{ $name }}.{{ $.Release.Namespace }}.svc
    - {{ $name }}.{{ $.Release.Namespace }}.svc.{{ $.Values.tls.clusterDomain }}
    - "*.{{ include "revstore.domain" $ }}.{{ $.Values.tls.clusterDomain }}"
    - localhost
    {{- end }}
{{- end }}
{{- end }}
