{{- define "backup" }}
{{- $name := .Release.Name -}}
metadata:
  labels: {app: {{ $name }}-backup}
spec:
  {{- include "pod" . | nindent 2 }}
  {{- include "backupAccount" . | nindent 2 }}
  {{- if .Values.backup.schedule }}
  restartPolicy: OnFailure
  {{- end }}
  containers:
    - name: backup
      image: {{ quote .Values.image }}
      command:
        - ringwork
        - backup
        - {{ include "backupTarget" . | quote }}
        {{- if not .Values.backup.schedule }}
        - --follow
        - --keep={{ .Values.backup.keep | default "7d" }}
        {{- end }}
      {{- with .Values.backup.credentials }}
      envFrom:
        - secretRef: {name: {{ quote . }}}
      {{- end }}
      env:
        {{- if .Values.backup.schedule }}
        - {name: RINGWORK_NODE, value: "https://{{ $name }}:8098"}
        {{- else }}
        - {name: RINGWORK_NODE, value: {{ include "addresses" (list . .Values.expectedNodes "https://" 8098) | quote }}}
        {{- end }}
        - {name: RINGWORK_CERTIFICATES, value: /etc/ringwork/secret}
        - {name: RINGWORK_LOGIN_FILE, value: /etc/ringwork/secret/backup-token}
        {{- range .Values.backup.env }}
        - {{ toJson . }}
        {{- end }}
      {{- if not .Values.backup.schedule }}
      # So `helm --wait` fails if the service does not work.
      readinessProbe:
        exec: {command: [ringwork, wait, archived, --timeout=8s]}
        timeoutSeconds: 10
      {{- end }}
      resources:
        requests: {cpu: 100m, memory: 256Mi}
      {{- include "container" . | nindent 6 }}
      volumeMounts:
        - {name: secret, mountPath: /etc/ringwork/secret, readOnly: true}
        - {name: tmp, mountPath: /tmp}
        {{- if not (include "backupIsInS3" .) }}
        - {name: backup, mountPath: /var/lib/ringwork}
        {{- end }}
  volumes:
    {{- include "secretVolume" (list . "authority.pem" "backup-token") | nindent 4 }}
    - {name: tmp, emptyDir: {}}
    {{- if not (include "backupIsInS3" .) }}
    - {name: backup, persistentVolumeClaim: {claimName: {{ $name }}-backup}}
    {{- end }}
{{- end }}

{{- if and .Values.backup.serviceAccountAnnotations (not .Values.backup.serviceAccount) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Release.Name }}-backup
  annotations: {{ toJson .Values.backup.serviceAccountAnnotations }}
---
{{- else if .Values.backup.serviceAccountAnnotations }}
{{- fail "backup.serviceAccount names an existing account, so backup.serviceAccountAnnotations must be empty" }}
{{- end }}

{{- if .Values.backup.enabled }}
{{- if and .Values.backup.target (not (include "backupIsInS3" .)) }}
{{- include "requireOnVolume" (list "backup.target" .Values.backup.target) }}
{{- end }}
{{- $name := .Release.Name }}
{{- if .Values.backup.schedule }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      template:
        {{- include "backup" . | nindent 8 }}
{{- if and .Release.IsInstall (not (.Values.restore).enabled) }}
---
# The first backup does not wait for the schedule.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-first-backup
spec:
  template:
    {{- include "backup" . | nindent 4 }}
{{- end }}
{{- else }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-backup
spec:
  replicas: 1
  # An archive has one writer.
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: {{ $name }}-backup}
  template:
    {{- include "backup" . | nindent 4 }}
{{- end }}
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
