{{- /*
A container reads the roster at each start, even in a pod of an older revision.
An upgrade runs three hooks before it changes the StatefulSet:

1. Publish the new roster, so that removed members do not join again. It may omit the
   members that have the data, so forbid creating a cluster.
2. Remove the surplus members.
3. Allow creating a cluster again.

The job runs once more afterwards, for a surplus pod that was still joining.
*/}}
{{- $name := include "revstore.name" . }}
{{- if not .Values.postgres.url }}
{{- if .Values.scaleDownJob }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-roster
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-weight: "1"
data:
  REVSTORE_INITIAL_CLUSTER: {{ include "revstore.roster" . }}
  REVSTORE_INITIAL_CLUSTER_STATE: existing
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-scale-down
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback,post-upgrade,post-rollback
    helm.sh/hook-weight: "2"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    spec:
      {{- include "revstore.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: scale-down
          {{- include "revstore.container" . | nindent 10 }}
          env:
            - {name: POD, value: {{ $name }}-0}
          args:
            - scale-down
            - --initial-cluster={{ include "revstore.roster" . }}
            {{- include "revstore.peerArgs" . | nindent 12 }}
      {{- if .Values.tls.enabled }}
          volumeMounts:
            - {name: peer, mountPath: /etc/revstore/peer}
      volumes:
        - {name: peer, secret: {secretName: {{ include "revstore.tlsSecret" (list . "peer") }}}}
      {{- end }}
{{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-roster
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-weight: "3"
data:
  REVSTORE_INITIAL_CLUSTER: {{ include "revstore.roster" . }}
{{- end }}
