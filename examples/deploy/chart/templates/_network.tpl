{{/*
The network policy's values as JSON, and these conclusions:

isEnabled: the chart renders a policy.
isChosen: the user has asked for a policy, or for none.

With --reuse-values, the values of an older chart lack 'networkPolicy'.
*/}}
{{- define "revstore.network" -}}
{{- $values := .Values.networkPolicy | default dict -}}
{{- $clients := $values.clients | default list -}}
{{- $hasClients := not (empty $clients) -}}
{{- $isSet := kindIs "bool" $values.enabled -}}
{{- $isEnabled := ternary $values.enabled $hasClients $isSet -}}
{{ dict "clients" $clients "isEnabled" $isEnabled "isChosen" (or $isSet $hasClients) | toJson }}
{{- end }}

{{- define "revstore.clientLabel" -}}
{{ include "revstore.name" . }}-client
{{- end }}

{{- define "revstore.networkChoice" -}}
choose who can connect, because without TLS a pod that can connect has full access:
  tls.enabled=true: clients need a certificate. This protects a new release on every cluster.
  networkPolicy.enabled=true: only pods with the label {{ include "revstore.clientLabel" . }}=true can connect, and those in networkPolicy.clients. This protects nothing unless the cluster enforces network policies, which EKS and AKS do not by default. Label the clients of an existing release first.
  networkPolicy.enabled=false: every pod can connect, unless a policy of your own keeps it out.
{{- end }}
