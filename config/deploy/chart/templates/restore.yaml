{{- if (.Values.restore).enabled }}
{{- $name := .Release.Name }}
{{- $earlier := lookup "batch/v1" "Job" .Release.Namespace (printf "%s-restore" $name) | default dict }}
{{- $hasFailed := and $earlier (not (dig "status" "succeeded" 0 $earlier)) }}
# An upgrade runs it only if it has failed, so the value can stay.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-restore
  annotations:
    helm.sh/hook: post-install{{ if $hasFailed }},post-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  backoffLimit: 3
  template:
    metadata:
      labels: {app: {{ $name }}-restore}
    spec:
      {{- include "pod" . | nindent 6 }}
      {{- include "backupAccount" . | nindent 6 }}
      restartPolicy: Never
      {{- if and (not (include "backupIsInS3" .)) .Values.backup.enabled (not .Values.backup.schedule) }}
      # A volume is attached to one machine.
      affinity:
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: {{ $name }}-backup}}}
      {{- end }}
      containers:
        - name: restore
          image: {{ quote .Values.image }}
          command:
            - sh
            - -c
            - ringwork wait ready --timeout 10m && exec ringwork restore "$@"
            - sh
            - {{ include "backupTarget" . | quote }}
            {{- range .Values.restore.options }}
            - {{ quote . }}
            {{- end }}
          {{- with .Values.backup.credentials }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          env:
            - {name: RINGWORK_NODE, value: "https://{{ $name }}:8098"}
            - {name: RINGWORK_CERTIFICATES, value: /etc/ringwork/secret}
            {{- range .Values.backup.env }}
            - {{ toJson . }}
            {{- end }}
          {{- include "container" . | nindent 10 }}
          volumeMounts:
            - {name: secret, mountPath: /etc/ringwork/secret, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- if not (include "backupIsInS3" .) }}
            - {name: backup, mountPath: /var/lib/ringwork, readOnly: true}
            {{- end }}
      volumes:
        {{- include "secretVolume" (list . "authority.pem" "authority-key.pem") | nindent 8 }}
        - {name: tmp, emptyDir: {}}
        {{- if not (include "backupIsInS3" .) }}
        - {name: backup, persistentVolumeClaim: {claimName: {{ $name }}-backup}}
        {{- end }}
{{- end }}
