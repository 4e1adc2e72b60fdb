{{/*
The value restoreFrom as JSON, with the extra field isSet. 'helm upgrade --reuse-values'
ignores the defaults, so a release from an older chart has no such value.
*/}}
{{- define "revstore.restoreFrom" -}}
{{- $restore := merge (deepCopy (.Values.restoreFrom | default dict)) (dict "snapshot" dict) -}}
{{- $source := or $restore.url $restore.urlSecret $restore.snapshot.path -}}
{{ set $restore "isSet" (not (empty $source)) | toJson }}
{{- end }}

{{/* Takes the result of revstore.restoreFrom. */}}
{{- define "revstore.restoreArgs" -}}
{{- with .url }}
- {{ print "--restore-from=" . | quote }}
{{- end }}
{{- with .snapshot.path }}
- {{ print "--restore-from=/mnt/restore-snapshot/" . | quote }}
{{- end }}
{{- if .keySecret }}
- --restore-key-file=/etc/revstore/restore-key/archive.key
{{- end }}
{{- with .time }}
- {{ print "--restore-to-time=" . | quote }}
{{- end }}
{{- with .revision }}
- --restore-to-revision={{ int64 . }}
{{- end }}
{{- with .timeline }}
- {{ print "--restore-timeline=" . | quote }}
{{- end }}
{{- with .bumpRevision }}
- --restore-bump-revision={{ int64 . }}
{{- end }}
{{- end }}
