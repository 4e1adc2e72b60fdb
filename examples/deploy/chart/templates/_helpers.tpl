{{- define "revstore.name" -}}
{{- $name := ternary .Release.Name (printf "%s-revstore" .Release.Name) (contains "revstore" .Release.Name) -}}
{{- if gt (len $name) 52 }}{{ fail "the release name is too long for a StatefulSet" }}{{ end -}}
{{ $name }}
{{- end }}

{{- define "revstore.domain" -}}
{{ include "revstore.name" . }}-peers.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "revstore.scheme" -}}
{{ ternary "https" "http" .Values.tls.enabled }}
{{- end }}

{{- define "revstore.labels" -}}
{app.kubernetes.io/name: revstore, app.kubernetes.io/instance: {{ quote .Release.Name }}}
{{- end }}

{{/* The services and the disruption budget must not select a job's pod. */}}
{{- define "revstore.jobMetadata" -}}
labels: {app.kubernetes.io/name: revstore-job, app.kubernetes.io/instance: {{ quote .Release.Name }}}
annotations: {{ toJson .Values.jobs.podAnnotations }}
{{- end }}

{{/* The choices that a rolling restart cannot change. */}}
{{- define "revstore.fixedValues" -}}
tls={{ .Values.tls.enabled }} postgres={{ not (empty .Values.postgres.url) }}
{{- end }}

{{/* The value of --initial-cluster. */}}
{{- define "revstore.roster" -}}
{{- range $number := until (int .Values.replicas) -}}
{{- $pod := printf "%s-%d" (include "revstore.name" $) $number -}}
{{ if $number }},{{ end }}{{ $pod }}={{ include "revstore.scheme" $ }}://{{ $pod }}.{{ include "revstore.domain" $ }}:2380
{{- end -}}
{{- end }}

{{/* Takes the root context, and "server" or "peer". */}}
{{- define "revstore.tlsSecret" -}}
{{ get (first .).Values.tls (print (last .) "Secret") | default (print (include "revstore.name" (first .)) "-" (last .)) }}
{{- end }}

{{/* The flags with which the member $(POD) talks to its peers. */}}
{{- define "revstore.peerArgs" -}}
- --name=$(POD)
- --listen-peer-urls={{ include "revstore.scheme" . }}://0.0.0.0:2380
- --initial-advertise-peer-urls={{ include "revstore.scheme" . }}://$(POD).{{ include "revstore.domain" . }}:2380
- --initial-cluster-token={{ include "revstore.name" . }}.{{ .Release.Namespace }}
{{- if .Values.tls.enabled }}
- --peer-cert-file=/etc/revstore/peer/tls.crt
- --peer-key-file=/etc/revstore/peer/tls.key
- --peer-trusted-ca-file=/etc/revstore/peer/ca.crt
- --peer-client-cert-auth
{{- /* The same CA may issue the clients' certificates. */}}
- --peer-cert-allowed-hostname=member.{{ include "revstore.domain" . }}
{{- end }}
{{- range .Values.extraArgs }}
{{- if hasPrefix "--peer-" . }}
- {{ quote . }}
{{- end }}
{{- end }}
{{- end }}

{{- define "revstore.pod" -}}
# Service links would add variables that look like settings.
enableServiceLinks: false
automountServiceAccountToken: false
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
imagePullSecrets: [{{ range .Values.image.pullSecrets }}{name: {{ quote . }}}, {{ end }}]
{{- end }}

{{- define "revstore.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
