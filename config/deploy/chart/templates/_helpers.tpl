{{- define "secret" }}{{ .Values.secret | default .Release.Name }}{{ end }}

{{/* The addresses of the first pods: (list ROOT COUNT PREFIX PORT). */}}
{{- define "addresses" }}
{{- $name := (index . 0).Release.Name }}
{{- $all := list }}
{{- range $number := until (int (index . 1)) }}
{{- $all = append $all (printf "%s%s-%d.%s-nodes:%d" (index $ 2) $name $number $name (index $ 3)) }}
{{- end }}
{{- join "," $all }}
{{- end }}

{{/* Fails unless a path is on the pod's persistent volume: (list NAME_OF_THE_VALUE PATH). */}}
{{- define "requireOnVolume" }}
{{- if not (hasPrefix "/var/lib/ringwork/" (printf "%s/" (clean (toString (last .))))) }}
{{- fail (printf "%s is %q, where the files would be lost with the pod; the persistent volume is at /var/lib/ringwork" (first .) (toString (last .))) }}
{{- end }}
{{- end }}

{{/* The number of bytes in a quantity. Kubernetes stores 1.5Gi as 1536Mi. */}}
{{- define "bytes" }}
{{- $units := dict "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 "Pi" 1125899906842624 }}
{{- $unit := regexFind "[A-Za-z]*$" (toString .) }}
{{- mulf (trimSuffix $unit (toString .)) (get $units $unit | default 1) | ceil | int64 }}
{{- end }}

{{/* Not empty if the backups go to a bucket. Otherwise they need a volume. */}}
{{- define "backupIsInS3" }}{{ if hasPrefix "s3://" (.Values.backup.target | default "" | trim | lower) }}true{{ end }}{{ end }}

{{/* What all pods have in common. It satisfies the restricted level of the Pod Security Standards. */}}
{{- define "pod" -}}
automountServiceAccountToken: false
# Kubernetes would set variables such as RINGWORK_PORT for the services.
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- define "container" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* The volume with some files of the secret: (list ROOT FILE...). */}}
{{- define "secretVolume" -}}
- name: secret
  secret:
    secretName: {{ include "secret" (first .) }}
    defaultMode: 0440
    {{- with rest . }}
    items:
      {{- range . }}
      - {key: {{ . }}, path: {{ . }}}
      {{- end }}
    {{- end }}
{{- end }}

{{- define "backupTarget" }}
{{- .Values.backup.target | default (ternary "/var/lib/ringwork/backups" "/var/lib/ringwork/archive" (not (empty .Values.backup.schedule))) }}
{{- end }}

{{/* The account of the pods that use the bucket. The nodes do not get it, so they cannot delete backups. */}}
{{- define "backupAccount" -}}
{{- $own := ternary (printf "%s-backup" .Release.Name) "default" (not (empty .Values.backup.serviceAccountAnnotations)) -}}
serviceAccountName: {{ .Values.backup.serviceAccount | default $own | quote }}
{{- end }}
