{{- /*
Refuses an upgrade that would fail after its hooks have removed members, or hang in them.
'lookup' finds nothing under 'helm template'.
*/}}
{{- $name := include "revstore.name" . }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}

{{- $wanted := include "revstore.fixedValues" . }}
{{- $fixed := dig "metadata" "annotations" "revstore/fixed-values" $wanted $installed }}
{{- if ne $fixed $wanted }}
{{- fail (printf "an upgrade cannot change '%s' to '%s'; pass the installed values, or install a new release with restoreFrom" $fixed $wanted) }}
{{- end }}

{{- /* No other immutable field of the chart's objects depends on the values. */}}
{{- range dig "spec" "volumeClaimTemplates" list $installed }}
{{- $size := toString .spec.resources.requests.storage }}
{{- if ne (include "revstore.bytes" $size) (include "revstore.bytes" $.Values.storage.size) }}
{{- fail (printf "an upgrade cannot change storage.size from %s to %s; pass storage.size=%s, and resize the claims instead" $size $.Values.storage.size $size) }}
{{- end }}
{{- $class := .spec.storageClassName | default "" }}
{{- $wantedClass := $.Values.storage.className | default "" }}
{{- if ne $class $wantedClass }}
{{- fail (printf "an upgrade cannot change storage.className from %q to %q; pass the installed value, or install a new release with restoreFrom" $class $wantedClass) }}
{{- end }}
{{- end }}

{{- $deployedReplicas := int (include "revstore.deployedReplicas" .) }}
{{- if and (lt (int .Values.replicas) $deployedReplicas) (not .Values.postgres.url) }}

{{- /* Removing a member takes a leader, and a cluster that has one has a ready pod. */}}
{{- $ready := list }}
{{- $waiting := list }}
{{- range until $deployedReplicas }}
{{- $pod := printf "%s-%d" $name . }}
{{- range lookup "v1" "Pod" $.Release.Namespace $pod | dig "status" "conditions" list }}
{{- if and (eq .type "Ready") (eq .status "True") }}
{{- $ready = append $ready $pod }}
{{- else if and (has .type (list "Ready" "PodScheduled")) (eq .status "False") }}
{{- $waiting = append $waiting $pod }}
{{- end }}
{{- end }}
{{- end }}
{{- if and $waiting (not $ready) }}
{{- fail (printf "cannot lower replicas while no pod is ready, because a pod that is down may have the only data; keep replicas=%d until the pods run, or, if the release has never had data, uninstall it, delete its claims, and install it with replicas=%d" $deployedReplicas (int .Values.replicas)) }}
{{- end }}

{{- /* With server-side apply, Helm cannot change a field that another program has set. */}}
{{- $managers := dig "metadata" "managedFields" list $installed }}
{{- $isApplied := false }}
{{- range $managers }}
{{- $isApplied = or $isApplied (and (eq .manager "helm") (eq .operation "Apply")) }}
{{- end }}
{{- range $index, $entry := $managers }}
{{- $spec := dig "fieldsV1" "f:spec" dict $entry }}
{{- $isRival := or (hasKey $spec "f:replicas") (dig "f:template" "f:spec" dict $spec) }}
{{- if and $isApplied $isRival (ne $entry.manager "helm") }}
{{- $patch := printf `[{"op":"remove","path":"/metadata/managedFields/%d"}]` $index }}
{{- fail (printf "cannot lower replicas, because %s has changed the StatefulSet, and Helm's update could conflict with that; to let Helm overwrite the change, run: kubectl patch statefulset %s --namespace %s --type json --patch '%s'" $entry.manager $name $.Release.Namespace $patch) }}
{{- end }}
{{- end }}
{{- end }}
