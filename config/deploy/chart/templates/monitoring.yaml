{{- define "prometheus" -}}
global: {scrape_interval: 15s, evaluation_interval: 15s}
rule_files: [alerts.yml]
alerting:
  alertmanagers:
    - static_configs: [{targets: {{ toJson .Values.monitoring.alertmanagers }}}]
scrape_configs:
  - job_name: {{ .Release.Name }}
    scheme: https
    tls_config: {ca_file: /etc/ringwork/secret/authority.pem}
    authorization: {credentials_file: /etc/ringwork/secret/monitor-token}
    static_configs:
      - targets: {{ include "addresses" (list . .Values.replicas "" 8098) | splitList "," | toJson }}
{{- end }}

{{- $name := .Release.Name }}
{{- $mode := .Values.monitoring.mode }}
{{- if eq $mode "auto" }}
{{- $mode = ternary "operator" "own" (.Capabilities.APIVersions.Has "monitoring.coreos.com/v1") }}
{{- end }}

{{- if eq $mode "operator" }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  selector:
    matchLabels: {app: {{ $name }}}
  podMetricsEndpoints:
    - port: http
      scheme: https
      tlsConfig:
        # Pods are asked by their IP addresses. All their certificates have this name.
        serverName: {{ $name }}
        ca:
          secret: {name: {{ include "secret" . }}, key: authority.pem}
      authorization:
        credentials: {name: {{ include "secret" . }}, key: monitor-token}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  {{- .Files.Get "alerts.yml" | nindent 2 }}
{{- else if eq $mode "own" }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-prometheus
data:
  prometheus.yml: |
    {{- include "prometheus" . | nindent 4 }}
  alerts.yml: |
    {{- .Files.Get "alerts.yml" | nindent 4 }}
---
# It keeps its samples only while its pod exists. To see it: kubectl port-forward deployment/{{ $name }}-prometheus 9090
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-prometheus
spec:
  replicas: 1
  selector:
    matchLabels: {app: {{ $name }}-prometheus}
  template:
    metadata:
      labels: {app: {{ $name }}-prometheus}
      annotations:
        checksum/config: {{ print (include "prometheus" .) (.Files.Get "alerts.yml") | sha256sum | quote }}
    spec:
      {{- include "pod" . | nindent 6 }}
      containers:
        - name: prometheus
          image: {{ quote .Values.monitoring.image }}
          command:
            - prometheus
            - --config.file=/etc/prometheus/prometheus.yml
            - --storage.tsdb.path=/prometheus
            - --storage.tsdb.retention.size=1GB
            # It has no login, so other pods must not reach it.
            - --web.listen-address=127.0.0.1:9090
          resources:
            requests: {cpu: 50m, memory: 256Mi}
          {{- include "container" . | nindent 10 }}
          volumeMounts:
            - {name: config, mountPath: /etc/prometheus, readOnly: true}
            - {name: secret, mountPath: /etc/ringwork/secret, readOnly: true}
            - {name: samples, mountPath: /prometheus}
      volumes:
        - {name: config, configMap: {name: {{ $name }}-prometheus}}
        {{- include "secretVolume" (list . "authority.pem" "monitor-token") | nindent 8 }}
        - {name: samples, emptyDir: {}}
{{- else if ne $mode "none" }}
{{- fail "monitoring.mode is auto, operator, own or none" }}
{{- end }}
