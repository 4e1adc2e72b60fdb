# Gives each member a stable name. Members must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "revstore.name" . }}-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "revstore.labels" . }}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "revstore.name" . }}
spec:
  selector: {{ include "revstore.labels" . }}
  ports:
    - {name: client, port: 2379}
