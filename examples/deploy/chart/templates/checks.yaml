{{- /* Refuses values before any hook runs. 'lookup' finds nothing under 'helm template'. */}}
{{- $name := include "revstore.name" . }}
{{- if and .Values.archive.restore (or .Values.postgres.url (not .Values.archive.url)) }}
{{- fail "archive.restore needs archive.url, and excludes postgres.url" }}
{{- end }}
{{- if and (not .Values.tls.enabled) (or .Values.auth.rootSecret .Values.tls.issuer.name .Values.tls.serverSecret .Values.tls.peerSecret) }}
{{- fail "authentication and certificates need tls.enabled; without it, the peer port is open to all" }}
{{- end }}
{{- range .Values.extraArgs }}
{{- if regexMatch "^--(force-new-cluster(-once)?|(initial|previous)-cluster)(=|$)" . }}
{{- fail (printf "%s in extraArgs could split the cluster; use 'replicas', or one pod's annotation force-new-cluster" .) }}
{{- end }}
{{- end }}

{{- $wanted := include "revstore.fixedValues" . }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "metadata" "annotations" "revstore/fixed-values" $wanted }}
{{- if ne $installed $wanted }}
{{- fail (printf "an upgrade cannot change '%s' to '%s'; pass the installed values, or restore the archive into a new release" $installed $wanted) }}
{{- end }}

{{- /* No job has removed these members, and the others would not ask them for their data. */}}
{{- if and .Release.IsInstall (not .Values.postgres.url) }}
{{- $replicasMax := 9 }}
{{- range $number := untilStep (int .Values.replicas) $replicasMax 1 | reverse }}
{{- $claim := printf "data-%s-%d" $name $number }}
{{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim }}
{{- fail (printf "the claim %s may have an earlier release's data; install with replicas=%d and then scale down, or delete the claim" $claim (add1 $number)) }}
{{- end }}
{{- end }}
{{- end }}
