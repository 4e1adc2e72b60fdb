{{- /*
A container reads two lists of members at each start, even in a pod of an older revision.
After the checks and preflight.yaml, an upgrade or a rollback has these steps:

1. A hook publishes the new list, so that removed members do not join again. While it is
   shorter than the deployed list, it may omit the members that have the data, so no pod
   creates a cluster.
2. A job removes the surplus members. If the list is not shorter, it needs no cluster.
3. Helm updates the deployed list and the StatefulSet.
4. A second job removes a surplus member that was still joining.
*/}}
{{- $name := include "revstore.name" . }}
{{- if not .Values.postgres.url }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-roster
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-weight: "1"
data:
  REVSTORE_INITIAL_CLUSTER: {{ include "revstore.roster" . }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-deployed
data:
  REVSTORE_PREVIOUS_CLUSTER: {{ include "revstore.roster" . }}
{{- range $job, $phase := dict "scale-down" "pre" "recheck" "post" }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $job }}
  annotations:
    helm.sh/hook: {{ $phase }}-upgrade,{{ $phase }}-rollback
    helm.sh/hook-weight: "2"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  template:
    metadata:
      {{- include "revstore.jobMetadata" $ | nindent 6 }}
    spec:
      {{- include "revstore.pod" $ | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: scale-down
          {{- include "revstore.container" $ | nindent 10 }}
          resources: {{ toJson $.Values.jobs.resources }}
          # Argo CD also runs upgrade hooks before the ConfigMap and the Secret exist.
          envFrom:
            - configMapRef: {name: {{ $name }}-deployed, optional: true}
          env:
            - {name: POD, value: {{ $name }}-0}
          args:
            - scale-down
            {{- if eq $phase "pre" }}
            - --if-shorter
            {{- end }}
            - --initial-cluster={{ include "revstore.roster" $ }}
            {{- include "revstore.peerArgs" $ | nindent 12 }}
      {{- if $.Values.tls.enabled }}
          volumeMounts:
            - {name: peer, mountPath: /etc/revstore/peer}
      volumes:
        - {{ include "revstore.tlsVolume" (list $ "peer" true) | indent 10 | trim }}
      {{- end }}
{{- end }}
{{- end }}
