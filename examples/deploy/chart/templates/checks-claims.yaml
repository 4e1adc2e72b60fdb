{{- /* Refuses values that do not fit the claims which an earlier release has left. */}}
{{- $name := include "revstore.name" . }}
{{- $isNew := or .Release.IsInstall (not (lookup "apps/v1" "StatefulSet" .Release.Namespace $name)) }}
{{- $numbers := include "revstore.claimNumbers" . | fromJsonArray }}
{{- if and $isNew $numbers (not .Values.postgres.url) }}

{{- /* No job has removed these members, and the others would not ask them for their data. */}}
{{- $last := int (last $numbers) }}
{{- if and .Release.IsInstall (ge $last (int .Values.replicas)) }}
{{- fail (printf "the claim data-%s-%d may have an earlier release's data; install with replicas=%d and then scale down, or delete the claim" $name $last (add1 $last)) }}
{{- end }}

{{- /* Members dial the URLs in their data. The roster has the same ones, and outlives a release. */}}
{{- $roster := lookup "v1" "ConfigMap" .Release.Namespace (print $name "-roster") | dig "data" "REVSTORE_INITIAL_CLUSTER" "" }}
{{- $hadTls := contains "=https://" $roster }}
{{- if and $roster (ne $hadTls (not (empty .Values.tls.enabled))) }}
{{- fail (printf "the claims data-%s-* are from a release with tls.enabled=%t, and its members could not reach each other; pass that value, or delete the claims and bring the data back with restoreFrom; if the claims are from elsewhere, delete the ConfigMap %s-roster" $name $hadTls $name) }}
{{- end }}
{{- end }}
