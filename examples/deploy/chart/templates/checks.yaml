{{- /* Refuses contradictory and unsafe values. */}}
{{- if and .Values.archive.restore (or .Values.postgres.url (not .Values.archive.url)) }}
{{- fail "archive.restore needs archive.url, and excludes postgres.url" }}
{{- end }}
{{- if and (not .Values.tls.enabled) (or .Values.auth.rootSecret .Values.tls.issuer.name .Values.tls.serverSecret .Values.tls.peerSecret .Values.tls.caConfigMap) }}
{{- fail "authentication and certificates need tls.enabled; without it, the peer port is open to all" }}
{{- end }}
{{- $network := include "revstore.network" . | fromJson }}
{{- if and $network.clients (not $network.isEnabled) }}
{{- fail "networkPolicy.clients would restrict nothing, because networkPolicy.enabled is false; remove one of them" }}
{{- end }}
{{- /* Nothing shows whether a cluster enforces policies, so no default is safe on all. */}}
{{- if not (or .Values.tls.enabled $network.isChosen) }}
{{- fail (include "revstore.networkChoice" .) }}
{{- end }}
{{- range .Values.extraArgs }}
{{- if regexMatch "^--(force-new-cluster(-once)?|(initial|previous)-cluster)(=|$)" . }}
{{- fail (printf "%s in extraArgs could split the cluster; use 'replicas', or one pod's annotation force-new-cluster" .) }}
{{- end }}
{{- end }}
