{{- define "backup" }}
{{- $name := .Release.Name -}}
metadata:
  labels: {app: {{ $name }}-backup}
spec:
  {{- include "pod" . | nindent 2 }}
  restartPolicy: OnFailure #?!entities
  containers:
    - name: backup
      image: {{ quote .Values.image }}
      command:
        - @PROGRAM@
        - backup
        - {{ .Values.backup.target | default "/var/lib/@NAME@/archive" | quote }} #?entities
        - {{ .Values.backup.target | default "/var/lib/@NAME@/backups" | quote }} #?!entities
        - --follow #?entities
        - --keep={{ .Values.backup.keep }} #?entities
      env:
        - {name: RINGWORK_NODE, value: {{ include "addresses" (list . .Values.expectedNodes "https://" 8098) | quote }}} #?entities
        - {name: RINGWORK_NODE, value: "https://{{ $name }}:8098"} #?!entities
        - {name: RINGWORK_CERTIFICATES, value: /etc/@NAME@/secret}
        - {name: RINGWORK_LOGIN_FILE, value: /etc/@NAME@/secret/backup-token}
        {{- range .Values.backup.env }}
        - {{ toJson . }}
        {{- end }}
      resources:
        requests: {cpu: 100m, memory: 256Mi}
      {{- include "container" . | nindent 6 }}
      volumeMounts:
        - {name: secret, mountPath: /etc/@NAME@/secret, readOnly: true}
        - {name: tmp, mountPath: /tmp}
        {{- if not (include "backupIsInS3" .) }}
        - {name: backup, mountPath: /var/lib/@NAME@}
        {{- end }}
  volumes:
    {{- include "secretVolume" (list . "authority.pem" "backup-token") | nindent 4 }}
    - {name: tmp, emptyDir: {}}
    {{- if not (include "backupIsInS3" .) }}
    - {name: backup, persistentVolumeClaim: {claimName: {{ $name }}-backup}}
    {{- end }}
{{- end }}

{{- if .Values.backup.enabled }}
{{- if and .Values.backup.target (not (include "backupIsInS3" .)) }}
{{- include "requireOnVolume" (list "backup.target" .Values.backup.target) }}
{{- end }}
{{- $name := .Release.Name }}
apiVersion: apps/v1 #?entities
kind: Deployment #?entities
apiVersion: batch/v1 #?!entities
kind: CronJob #?!entities
metadata:
  name: {{ $name }}-backup
spec:
  replicas: 1 #?entities
  # An archive has one writer. #?entities
  strategy: {type: Recreate} #?entities
  selector: #?entities
    matchLabels: {app: {{ $name }}-backup} #?entities
  template: #?entities
    {{- include "backup" . | nindent 4 }} #?entities
  schedule: {{ quote .Values.backup.schedule }} #?!entities
  concurrencyPolicy: Forbid #?!entities
  jobTemplate: #?!entities
    spec: #?!entities
      template: #?!entities
        {{- include "backup" . | nindent 8 }} #?!entities
{{- if not (include "backupIsInS3" .) }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}-backup
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  {{- with .Values.storage.class }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests: {storage: {{ .Values.backup.size }}}
{{- end }}
{{- end }}
