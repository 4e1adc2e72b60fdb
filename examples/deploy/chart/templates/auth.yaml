{{- if .Values.auth.rootSecret }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "revstore.name" . }}-auth
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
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
        - {name: server, secret: {secretName: {{ include "revstore.tlsSecret" (list . "server") }}}}
{{- end }}
