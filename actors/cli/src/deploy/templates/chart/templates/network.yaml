{{- $name := .Release.Name }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
spec:
  clusterIP: None
  # A node becomes ready only after it has found the others.
  publishNotReadyAddresses: true
  selector: {app: {{ $name }}}
  ports:
    - {name: cluster, port: 8099}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
spec:
  selector: {app: {{ $name }}}
  ports:
    - {name: http, port: 8098}
    - {name: protobuf, port: 8087} #?kv
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
spec:
  podSelector:
    matchLabels: {app: {{ $name }}}
  ingress:
    - from: [{podSelector: {matchLabels: {app: {{ $name }}}}}]
      ports: [{port: 8099}]
    # Clients need TLS and a login.
    - ports:
        - port: 8098
        - port: 8087 #?kv
