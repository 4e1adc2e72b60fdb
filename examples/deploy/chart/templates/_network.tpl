{{/*
The network policy's values as JSON, and these conclusions:

isEnabled: the chart renders a policy.
isImplied: it does so only by default, and the user may not know about it.

With --reuse-values, the values of an older chart lack 'networkPolicy'.
*/}}
{{- define "revstore.network" -}}
{{- $values := .Values.networkPolicy | default dict -}}
{{- $clients := $values.clients | default list -}}
{{- $isChosen := kindIs "bool" $values.enabled -}}
{{- /* With TLS, both ports require a certificate. */ -}}
{{- $isImplied := not (or $isChosen $clients .Values.tls.enabled) -}}
{{- $isEnabled := ternary $values.enabled (or $isImplied (not (empty $clients))) $isChosen -}}
{{ dict "clients" $clients "isEnabled" $isEnabled "isImplied" $isImplied | toJson }}
{{- end }}

{{- define "revstore.clientLabel" -}}
{{ include "revstore.name" . }}-client
{{- end }}

{{- define "revstore.networkChoice" -}}
this upgrade would add or narrow a network policy, which could cut off your clients; label their pods {{ include "revstore.clientLabel" . }}=true and set networkPolicy.enabled=true, or list them in networkPolicy.clients, or set networkPolicy.enabled=false to admit every pod
{{- end }}
