{{- if .Values.auth.rootSecret }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "revstore.name" . }}-auth
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-failed
spec:
  # The log stays for an hour, because it reports a Secret that is out of date.
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      {{- include "revstore.jobMetadata" . | nindent 6 }}
    spec:
      {{- include "revstore.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: auth
          {{- include "revstore.container" . | nindent 10 }}
          resources: {{ toJson .Values.jobs.resources }}
          env:
            - name: ROOT_PASSWORD
              valueFrom:
                secretKeyRef: {name: {{ quote .Values.auth.rootSecret }}, key: password}
          command: [python, -c, {{ .Files.Get "files/enable_auth.py" | toJson }}]
          args:
            - https://{{ include "revstore.name" . }}.{{ .Release.Namespace }}.svc:2379
            - /etc/revstore/server
          volumeMounts:
            - {name: server, mountPath: /etc/revstore/server}
      volumes:
        - {{ include "revstore.tlsVolume" (list . "server" false) | indent 10 | trim }}
{{- end }}
