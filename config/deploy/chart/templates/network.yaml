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
    - {name: http, port: 8098, appProtocol: https}
    - {name: protobuf, port: 8087}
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
        - port: 8087
{{- with (.Values.ingress).host }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $name }}
  annotations:
    {{- merge (dict) ($.Values.ingress.annotations | default dict) (dict "nginx.ingress.kubernetes.io/backend-protocol" "HTTPS") | toYaml | nindent 4 }}
spec:
  {{- with $.Values.ingress.class }}
  ingressClassName: {{ quote . }}
  {{- end }}
  # Logins must not cross the internet without encryption.
  tls:
    - hosts: [{{ quote . }}]
      secretName: {{ required "an ingress needs ingress.tlsSecret, the Secret with its certificate" $.Values.ingress.tlsSecret | quote }}
  rules:
    - host: {{ quote . }}
      http:
        paths:
          - {path: /, pathType: Prefix, backend: {service: {name: {{ $name }}, port: {name: http}}}}
{{- end }}
