{{- $name := .Release.Name }}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,51}$" $name) }}
{{- fail "the name of the release must begin with a letter, and have at most 52 lower-case letters, digits and hyphens" }}
{{- end }}
{{- if lt (int .Values.replicas) (int .Values.expectedNodes) }}
{{- fail "replicas must not be below expectedNodes" }}
{{- end }}
{{- $hasOwnDirectory := false }}
{{- range $key, $value := .Values.settings }}
{{- if eq ($key | replace "." "__" | upper) "HTTP__DRAIN_DELAY" }}
{{- fail "set stopDelaySeconds in place of settings.http.drain_delay" }}
{{- end }}
{{- if eq ($key | replace "." "__" | upper) "NODE__DATA_DIR" }}
{{- $hasOwnDirectory = true }}
{{- include "requireOnVolume" (list "settings.node.data_dir" $value) }}
{{- end }}
{{- end }}
{{- range .Values.env }}
{{- if and (eq (toString .name) "RINGWORK__NODE__DATA_DIR") .value }}
{{- include "requireOnVolume" (list .name .value) }}
{{- end }}
{{- end }}
{{- $service := printf "%s.%s" $name .Release.Namespace }}
{{- $hostNames := concat (list $name $service (printf "%s.svc" $service) (printf "%s.svc.cluster.local" $service)) .Values.hostNames (compact (list (.Values.ingress).host)) }}
{{- /* The claims of a StatefulSet cannot be changed, so a later size goes to each claim. */}}
{{- $present := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | default dict }}
{{- $firstSize := .Values.storage.size }}
{{- range dig "spec" "volumeClaimTemplates" list $present }}
{{- $firstSize = .spec.resources.requests.storage }}
{{- end }}
{{- $drainSeconds := max 5 .Values.stopDelaySeconds }}
{{- $stopSeconds := add 110 $drainSeconds }}
{{- $spareSeconds := .Values.spareTimeoutSeconds | default 86400 | int }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.replicas }}
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {app: {{ $name }}}
  template:
    metadata:
      labels: {app: {{ $name }}}
    spec:
      {{- include "pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ add $spareSeconds $stopSeconds }}
      topologySpreadConstraints:
        {{- range list .Values.zoneLabel "kubernetes.io/hostname" }}
        - maxSkew: 1
          topologyKey: {{ . }}
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: {{ $name }}}
        {{- end }}
      containers:
        - name: ringwork
          image: {{ quote .Values.image }}
          command: [ringwork, start{{ range .Values.dropModules }}, {{ printf "--drop-module=%s" . | quote }}{{ end }}]
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: RINGWORK__NODE__LOCATION
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['{{ .Values.zoneLabel }}']"}
            - {name: RINGWORK__NODE__NAME, value: "$(POD)"}
            {{- if not $hasOwnDirectory }}
            - {name: RINGWORK__NODE__DATA_DIR, value: /var/lib/ringwork/data}
            {{- end }}
            - {name: RINGWORK__HTTP__ADDRESS, value: "0.0.0.0:8098"}
            - {name: RINGWORK__HTTP__DRAIN_DELAY, value: "{{ $drainSeconds }}s"}
            {{- if (.Values.restore).enabled }}
            - {name: RINGWORK__CLUSTER__AWAIT_RESTORE, value: "true"}
            {{- end }}
            - {name: RINGWORK__KV__PB_ADDRESS, value: "0.0.0.0:8087"}
            - {name: RINGWORK__CLUSTER__ADDRESS, value: "0.0.0.0:8099"}
            - {name: RINGWORK__CLUSTER__ADVERTISE, value: "$(POD).{{ $name }}-nodes:8099"}
            - {name: RINGWORK__CLUSTER__SEEDS, value: {{ include "addresses" (list . .Values.expectedNodes "" 8099) | quote }}}
            - {name: RINGWORK__CLUSTER__AUTOMATIC, value: "true"}
            - {name: RINGWORK__CLUSTER__EXPECTED_NODES, value: {{ quote .Values.expectedNodes }}}
            - {name: RINGWORK__CLUSTER__REMOVE_AFTER, value: {{ quote .Values.removeAfter }}}
            - {name: RINGWORK__SECURITY__REQUIRED, value: "true"}
            - {name: RINGWORK__SECURITY__SECRET, value: /etc/ringwork/secret}
            - {name: RINGWORK__SECURITY__HOST_NAMES, value: {{ join "," $hostNames | quote }}}
            {{- range $key, $value := .Values.settings }}
            {{- if kindIs "map" $value }}
            {{- fail (printf "write settings.%s as whole names with dots; with --set, escape the dots" $key) }}
            {{- end }}
            - name: RINGWORK__{{ $key | replace "." "__" | upper }}
              {{- if kindIs "slice" $value }}
              value: {{ join "," $value | quote }}
              {{- else }}
              value: {{ ternary $value (toJson $value) (kindIs "string" $value) | quote }}
              {{- end }}
            {{- end }}
            # For commands in the pod.
            - {name: RINGWORK_NODE, value: "https://localhost:8098"}
            - {name: RINGWORK_CERTIFICATES, value: /etc/ringwork/secret}
            {{- range .Values.env }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: http, containerPort: 8098}
            - {name: protobuf, containerPort: 8087}
            - {name: cluster, containerPort: 8099}
          startupProbe:
            httpGet: {path: /health/live, port: http, scheme: HTTPS}
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 600
            terminationGracePeriodSeconds: {{ $stopSeconds }}
          livenessProbe:
            httpGet: {path: /health/live, port: http, scheme: HTTPS}
            timeoutSeconds: 5
            terminationGracePeriodSeconds: {{ $stopSeconds }}
          # A restarted pod is ready when the next one may stop, so a rolling update waits for that.
          readinessProbe:
            httpGet: {path: /health/safe, port: http, scheme: HTTPS}
            timeoutSeconds: 5
            periodSeconds: 2
            failureThreshold: 5
          # Kubernetes deletes the next pod of an update even while another one is down.
          lifecycle:
            preStop:
              exec: {command: [ringwork, wait, spared, --deleted, "--timeout={{ $spareSeconds }}s"]}
          resources: {{ toJson .Values.resources }}
          {{- include "container" . | nindent 10 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/ringwork}
            - {name: secret, mountPath: /etc/ringwork/secret, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        {{- include "secretVolume" (list .) | nindent 8 }}
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.class }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ $firstSize }}}
{{- if ne (include "bytes" $firstSize) (include "bytes" .Values.storage.size) }}
{{- range until (int .Values.replicas) }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $name }}-{{ . }}
  labels: {app: {{ $name }}}
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  {{- with $.Values.storage.class }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests: {storage: {{ $.Values.storage.size }}}
{{- end }}
{{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: {{ $name }}}
