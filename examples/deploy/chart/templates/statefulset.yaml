{{- $name := include "revstore.name" . }}
{{- $scheme := include "revstore.scheme" . }}
{{- $restore := include "revstore.restoreFrom" . | fromJson }}
{{- $tlsVolumes := ternary (list "peer" "server") (list) .Values.tls.enabled }}
{{- $secrets := dict }}
{{- with .Values.auth.jwtSecret }}{{ $_ := set $secrets "jwt" . }}{{ end }}
{{- with .Values.archive.keySecret }}{{ $_ := set $secrets "archive" . }}{{ end }}
{{- with $restore.keySecret }}{{ $_ := set $secrets "restore-key" . }}{{ end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{ include "revstore.labels" . }}
  annotations:
    revstore/fixed-values: {{ include "revstore.fixedValues" . }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ .Values.replicas }}
  # No member is ready without a quorum, so they must start together.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{ include "revstore.labels" . }}
  # Nothing in the template depends on the replicas, so scaling restarts no member.
  template:
    metadata:
      labels: {{ include "revstore.podLabels" . }}
    spec:
      {{- include "revstore.pod" . | nindent 6 }}
      serviceAccountName: {{ quote .Values.serviceAccountName }}
      terminationGracePeriodSeconds: 60
      {{- if .Values.spread.required }}
      topologySpreadConstraints:
        {{- range .Values.spread.topologyKeys }}
        - topologyKey: {{ quote . }}
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {{ include "revstore.labels" $ }}
        {{- end }}
      {{- else if .Values.spread.topologyKeys }}
      # Spread constraints would skip every node that lacks one of the labels.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- range .Values.spread.topologyKeys }}
            - weight: 100
              podAffinityTerm:
                topologyKey: {{ quote . }}
                labelSelector:
                  matchLabels: {{ include "revstore.labels" $ }}
            {{- end }}
      {{- end }}
      containers:
        - name: revstore
          {{- include "revstore.container" . | nindent 10 }}
          envFrom:
            {{- if not .Values.postgres.url }}
            - configMapRef: {name: {{ $name }}-roster}
            - configMapRef: {name: {{ $name }}-deployed}
            {{- end }}
            {{- range compact (list .Values.archive.credentialsSecret $restore.credentialsSecret .Values.postgres.credentialsSecret) }}
            - secretRef: {name: {{ quote . }}}
            {{- end }}
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            {{- if not .Values.postgres.url }}
            # Lets an operator force one pod, after a majority has lost its data.
            - name: REVSTORE_FORCE_NEW_CLUSTER_ONCE
              valueFrom:
                fieldRef: {fieldPath: "metadata.annotations['force-new-cluster']"}
            {{- end }}
            {{- with $restore.urlSecret }}
            - name: REVSTORE_RESTORE_FROM
              valueFrom:
                secretKeyRef: {name: {{ quote . }}, key: url}
            {{- end }}
          args:
            - serve
            {{- include "revstore.peerArgs" . | nindent 12 }}
            - --data-dir=/var/lib/revstore/data
            - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
            - --advertise-client-urls={{ $scheme }}://$(POD).{{ include "revstore.domain" . }}:2379
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --convert-backend
            {{- with .Values.postgres.url }}
            - --consensus=postgres
            - {{ print "--set=postgres.url=" . | quote }}
            {{- else }}
            - --auto-membership
            {{- end }}
            {{- with .Values.backend }}
            - --backend={{ . }}
            {{- end }}
            {{- with .Values.profile }}
            - --profile={{ . }}
            {{- end }}
            {{- with .Values.autoCompactionRetention }}
            - --auto-compaction-retention={{ . }}
            {{- end }}
            {{- with .Values.whenFull }}
            - --when-full={{ . }}
            {{- end }}
            {{- if .Values.tls.enabled }}
            - --cert-file=/etc/revstore/server/tls.crt
            - --key-file=/etc/revstore/server/tls.key
            - --trusted-ca-file=/etc/revstore/server/ca.crt
            {{- end }}
            {{- if .Values.auth.jwtSecret }}
            - --auth-token=jwt,sign-method=RS256,priv-key=/etc/revstore/jwt/jwt.key
            {{- end }}
            {{- if .Values.archive.url }}
            - {{ print "--archive=" .Values.archive.url | quote }}
            - --archive-retention={{ .Values.archive.retention }}
            {{- end }}
            {{- if .Values.archive.keySecret }}
            - --archive-key-file=/etc/revstore/archive/archive.key
            {{- end }}
            {{- if or .Values.archive.restore (and .Values.archive.url $restore.isSet) }}
            - --restore-if-empty
            {{- end }}
            {{- with include "revstore.restoreArgs" $restore | trim }}
            {{- nindent 12 . }}
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 120
          # /livez does not need a quorum: restarting a member would not bring one back.
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/revstore}
            - {name: tmp, mountPath: /tmp}
            {{- range concat (keys $secrets | sortAlpha) $tlsVolumes }}
            - {name: {{ . }}, mountPath: /etc/revstore/{{ . }}}
            {{- end }}
            {{- if $restore.snapshot.volume }}
            - {name: restore-snapshot, mountPath: /mnt/restore-snapshot, readOnly: true}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
        - {name: tmp, emptyDir: {}}
        {{- with $restore.snapshot.volume }}
        - {{ merge (dict "name" "restore-snapshot") . | toJson }}
        {{- end }}
        {{- range $volume, $secret := $secrets }}
        - {name: {{ $volume }}, secret: {secretName: {{ quote $secret }}}}
        {{- end }}
        {{- range $tlsVolumes }}
        - {{ include "revstore.tlsVolume" (list $ . false) | indent 10 | trim }}
        {{- end }}
  {{- if .Values.postgres.url }}
        - {name: data, emptyDir: {}}
  {{- else }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
  {{- end }}
