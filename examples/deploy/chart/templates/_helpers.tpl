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

{{/* The labels of a member's pod as JSON. '--set' turns the text "true" into a boolean. */}}
{{- define "revstore.podLabels" -}}
{{- $labels := include "revstore.labels" . | fromYaml -}}
{{- range $key, $value := .Values.podLabels -}}
{{- if hasKey $labels $key -}}
{{- fail (printf "podLabels cannot set %s, by which the chart finds its pods; remove it" $key) -}}
{{- end -}}
{{- $_ := set $labels $key (toString $value) -}}
{{- end -}}
{{ toJson $labels }}
{{- end }}

{{/* The services and the disruption budget must not select a job's pod. */}}
{{- define "revstore.jobLabels" -}}
{app.kubernetes.io/name: revstore-job, app.kubernetes.io/instance: {{ quote .Release.Name }}}
{{- end }}

{{- define "revstore.jobMetadata" -}}
labels: {{ include "revstore.jobLabels" . }}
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

{{/* The number of members after the last upgrade, or 0. */}}
{{- define "revstore.deployedReplicas" -}}
{{- $deployed := lookup "v1" "ConfigMap" .Release.Namespace (print (include "revstore.name" .) "-deployed") -}}
{{ dig "data" "REVSTORE_PREVIOUS_CLUSTER" "" $deployed | splitList "," | compact | len }}
{{- end }}

{{/* The numbers of the pods that have a claim, in ascending order, as a JSON list. */}}
{{- define "revstore.claimNumbers" -}}
{{- $replicasMax := 9 -}}
{{- $numbers := list -}}
{{- range until $replicasMax -}}
{{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" (include "revstore.name" $) .) -}}
{{- $numbers = append $numbers . -}}
{{- end -}}
{{- end -}}
{{ toJson $numbers }}
{{- end }}

{{/* Converts a quantity to bytes. The API server stores 1.5Gi as 1536Mi. */}}
{{- define "revstore.bytes" -}}
{{- $units := dict "m" 1e-3 "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 -}}
{{- $binaryUnits := dict "Ki" 0x400 "Mi" 0x100000 "Gi" 0x40000000 "Ti" 0x10000000000 "Pi" 0x4000000000000 -}}
{{- $number := regexFind "^[0-9.]+" . -}}
{{ get (merge $units $binaryUnits) (trimPrefix $number .) | mulf $number | printf "%.0f" }}
{{- end }}

{{/* Takes the root context, and "server" or "peer". */}}
{{- define "revstore.tlsSecret" -}}
{{ get (first .).Values.tls (print (last .) "Secret") | default (print (include "revstore.name" (first .)) "-" (last .)) }}
{{- end }}

{{/* The volume with tls.crt, tls.key and ca.crt. Takes the same, and whether it is optional. */}}
{{- define "revstore.tlsVolume" -}}
{{- $root := index . 0 -}}
{{- $name := index . 1 -}}
{{- $optional := ternary ", optional: true" "" (index . 2) -}}
{{- $secret := include "revstore.tlsSecret" (list $root $name) | quote -}}
name: {{ $name }}
{{- with $root.Values.tls.caConfigMap }}
projected:
  sources:
    - secret: {name: {{ $secret }}, items: [{key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}]{{ $optional }}}
    - configMap: {name: {{ quote . }}, items: [{key: ca.crt, path: ca.crt}]{{ $optional }}}
{{- else }}
secret: {secretName: {{ $secret }}{{ $optional }}}
{{- end }}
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
{{- if regexMatch "^--(peer-|initial-cluster-token=)" . }}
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
