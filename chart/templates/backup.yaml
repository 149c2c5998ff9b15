{{- define "tiercast.backupJob" -}}
backoffLimit: 10
template:
  spec:
    {{- include "tiercast.pod" . | nindent 4 }}
    restartPolicy: OnFailure
    serviceAccountName: {{ .Release.Name }}-backup
    automountServiceAccountToken: false
    containers:
      - name: backup
        {{- include "tiercast.container" . | nindent 8 }}
        command:
          - sh
          - -ec
          - |
            cd /backups
            archive=$(date -u +%Y%m%dT%H%M%SZ).tcb
            part=$archive.part
            trap 'rm -f "$part"' EXIT
            tiercast backup create -o "$part" --passphrase-file /etc/passphrase/passphrase
            tiercast backup verify "$part" --passphrase-file /etc/passphrase/passphrase
            mv "$part" "$archive"
            ln -sf "$archive" latest
            find . -maxdepth 1 -name '*.tcb*' -mtime +{{ sub .Values.backup.keepDays 1 }} -exec rm {} +
        envFrom:
          - configMapRef: {name: {{ .Release.Name }}-client}
        env:  # the container waits until this key exists
          - name: TIERCAST_CA
            valueFrom:
              configMapKeyRef: {name: {{ .Release.Name }}-client, key: TIERCAST_CA}
        resources:
          requests: {cpu: 100m, memory: 256Mi}
        volumeMounts:
          - {name: login, mountPath: /var/run/secrets/tiercast}
          - {name: passphrase, mountPath: /etc/passphrase}
          - {name: backups, mountPath: /backups}
    volumes:
      - name: login
        projected:
          sources:
            - serviceAccountToken: {audience: {{ quote .Values.audience }}, path: token}
      - name: passphrase
        secret: {secretName: {{ quote .Values.backup.passphraseSecret }}, defaultMode: 0440}
      - name: backups
        persistentVolumeClaim: {claimName: {{ .Release.Name }}-backups}
{{- end }}

{{- if .Values.backup.passphraseSecret }}
{{- $job := include "tiercast.backupJob" . }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "tiercast.metadata" (list . "-backup") | nindent 2 }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "tiercast.metadata" (list . "-backups") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  {{- include "tiercast.claim" .Values.backup.storage | nindent 2 }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "tiercast.metadata" (list . "-backup") | nindent 2 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      {{- $job | nindent 6 }}
---
# A backup also runs at once, and after each change of its pod. It shows a mistake early, and it binds the claim, for
# which `helm --wait` would otherwise wait until the first night.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "tiercast.metadata" (list . (print "-backup-" (sha256sum $job | trunc 8))) | nindent 2 }}
spec:
  {{- $job | nindent 2 }}
{{- end }}
