{{- /*
Only the API server knows which resources, labels, volumes and tolerations it accepts.
So before the other hooks change the members, this one submits all such values in an
object that starts no pod. It is a Deployment, because older API servers do not validate
the pods of a StatefulSet.
*/}}
{{- $deployedReplicas := int (include "revstore.deployedReplicas" .) }}
{{- if and $deployedReplicas (ne $deployedReplicas (int .Values.replicas)) }}
{{- $pod := (include (print .Template.BasePath "/statefulset.yaml") . | fromYaml).spec.template.spec }}
{{- $_ := set $pod "volumes" (append $pod.volumes (dict "name" "data" "emptyDir" dict)) }}
{{- $job := include "revstore.container" . | fromYaml | merge (dict "name" "job" "resources" .Values.jobs.resources) }}
{{- $_ := set $pod "initContainers" (list $job) }}
{{- $labels := dict "app.kubernetes.io/name" "revstore-preflight" "app.kubernetes.io/instance" .Release.Name }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "revstore.name" . }}-preflight
  labels: {{ merge dict $labels (.Values.monitoring.labels | default dict) | toJson }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-weight: "0"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  replicas: 0
  selector:
    matchLabels: {{ toJson $labels }}
  template:
    metadata:
      labels: {{ include "revstore.podLabels" . | fromJson | merge dict $labels | toJson }}
      annotations: {{ toJson .Values.jobs.podAnnotations }}
    spec: {{ toJson $pod }}
{{- end }}
