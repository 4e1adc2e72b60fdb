{{- /* Refuses a restoreFrom that would be ignored, or could not work. */}}
{{- $restore := include "revstore.restoreFrom" . | fromJson }}
{{- $snapshot := $restore.snapshot }}
{{- if gt (list $restore.url $restore.urlSecret $snapshot.path | compact | len) 1 }}
{{- fail "restoreFrom takes only one of url, urlSecret and snapshot" }}
{{- end }}
{{- if ne (empty $snapshot.path) (empty $snapshot.volume) }}
{{- fail "restoreFrom.snapshot needs both volume and path" }}
{{- end }}
{{- range list "credentialsSecret" "keySecret" "time" "revision" "timeline" }}
{{- if and (get $restore .) (not (or $restore.url $restore.urlSecret)) }}
{{- fail (printf "restoreFrom.%s needs an archive in restoreFrom.url or restoreFrom.urlSecret" .) }}
{{- end }}
{{- end }}
{{- if and $restore.bumpRevision (not $restore.isSet) }}
{{- fail "restoreFrom.bumpRevision needs restoreFrom.url, urlSecret or snapshot" }}
{{- end }}
{{- if and $restore.time $restore.revision }}
{{- fail "restoreFrom takes a time or a revision, but not both" }}
{{- end }}
{{- if and $restore.isSet .Values.postgres.url }}
{{- fail "restoreFrom excludes postgres.url; fill the database with 'revstore restore' first" }}
{{- end }}

{{- with .Values.archive.url }}
{{- if eq (trimSuffix "/" .) (trimSuffix "/" ($restore.url | default "")) }}
{{- fail "restoreFrom.url is only read, so archive.url must be another location; to restore a release's own archive, use archive.restore" }}
{{- end }}
{{- /* A process has one environment, so the source's keys would be used for both archives. */}}
{{- if and $restore.credentialsSecret (ne $restore.credentialsSecret (toString $.Values.archive.credentialsSecret)) }}
{{- fail "restoreFrom.credentialsSecret would also apply to archive.url; put the source's URL with its keys in restoreFrom.urlSecret instead" }}
{{- end }}
{{- end }}

{{- /* The pods on other nodes could not start, and a new cluster needs all its members. */}}
{{- $claim := dig "volume" "persistentVolumeClaim" "claimName" "" $snapshot }}
{{- if and $claim (gt (int .Values.replicas) 1) }}
{{- $modes := lookup "v1" "PersistentVolumeClaim" .Release.Namespace $claim | dig "spec" "accessModes" list }}
{{- if and $modes (not (has "ReadOnlyMany" $modes)) (not (has "ReadWriteMany" $modes)) }}
{{- fail (printf "only one node can mount the claim %s; install with replicas=1, and remove restoreFrom when you raise replicas" $claim) }}
{{- end }}
{{- end }}
