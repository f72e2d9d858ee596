{{- $name := .Release.Name }}
{{- /*
An upgrade needs the hook if the number changes, or if a pod may be waiting because it has left earlier. A rollback runs the
hooks of the revision that it returns to, which cannot know the number of that time.
*/}}
{{- $present := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | default dict }}
{{- $wanted := int .Values.replicas }}
{{- $ready := dig "status" "readyReplicas" 0 $present | int }}
{{- $isDue := or (ne (dig "spec" "replicas" -1 $present | int) $wanted) (and (gt $ready 0) (lt $ready $wanted)) }}
{{- if .Values.resizeHook }}
# Lets the nodes of the pods that are about to be removed hand over their data.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-resize
  annotations:
    helm.sh/hook: pre-rollback{{ if $isDue }},pre-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: {app: {{ $name }}-resize}
    spec:
      {{- include "pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: resize
          image: {{ quote .Values.image }}
          command:
            - ringwork
            - cluster
            - keep
            - --timeout={{ .Values.leaveTimeout }}
            {{- range until (int .Values.replicas) }}
            - {{ $name }}-{{ . }}
            {{- end }}
          env:
            - {name: RINGWORK_NODE, value: "https://{{ $name }}:8098"}
            - {name: RINGWORK_CERTIFICATES, value: /etc/ringwork/secret}
          {{- include "container" . | nindent 10 }}
          volumeMounts:
            - {name: secret, mountPath: /etc/ringwork/secret, readOnly: true}
      volumes:
        {{- include "secretVolume" (list . "authority.pem" "authority-key.pem") | nindent 8 }}
{{- end }}
