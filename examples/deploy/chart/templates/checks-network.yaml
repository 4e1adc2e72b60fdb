{{- /*
Refuses an upgrade that would cut off clients only because of the default values.
A ConfigMap marks the releases whose policy admits no more than the default one.

Helm looks it up while rendering. 'helm template' cannot, and takes every sync for an
installation, so under Argo CD a hook checks it before anything changes.
*/}}
{{- $name := include "revstore.name" . }}
{{- $network := include "revstore.network" . | fromJson }}
{{- if and $network.isImplied .Release.IsUpgrade (not (lookup "v1" "ConfigMap" .Release.Namespace (print $name "-closed"))) }}
{{- fail (include "revstore.networkChoice" .) }}
{{- end }}
{{- if and $network.isEnabled (not $network.clients) }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-closed
data:
  ADMITS_ONLY_LABELED_PODS: "true"
{{- end }}
{{- if and $network.isImplied .Release.IsInstall }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-clients
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    metadata:
      {{- include "revstore.jobMetadata" . | nindent 6 }}
    spec:
      {{- /* The links show whether the release's Service exists, without access to the API. */}}
      {{- $pod := include "revstore.pod" . | fromYaml }}
      {{- set $pod "enableServiceLinks" true | toYaml | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: clients
          {{- include "revstore.container" . | nindent 10 }}
          resources: {{ toJson .Values.jobs.resources }}
          envFrom:
            - configMapRef: {name: {{ $name }}-closed, optional: true}
          command: [python, -c, {{ .Files.Get "files/check_clients.py" | toJson }}]
          args:
            - {{ $name | upper | replace "-" "_" }}_SERVICE_HOST
            - {{ include "revstore.networkChoice" . | quote }}
{{- end }}
