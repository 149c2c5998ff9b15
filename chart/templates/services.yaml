apiVersion: v1
kind: Service
metadata:
  {{- include "tiercast.metadata" (list . "") | nindent 2 }}
    {{- include "tiercast.selector" . | nindent 4 }}
spec:
  selector:
    {{- include "tiercast.selector" . | nindent 4 }}
  ports:
    - {name: https, port: 8443}
    - {name: direct, port: 7401}
    - {name: etcd, port: 2379}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "tiercast.metadata" (list . "-members") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true  # the members must find each other to become ready
  selector:
    {{- include "tiercast.selector" . | nindent 4 }}
