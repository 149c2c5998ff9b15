# A nightly backup to a volume, which keeps two weeks. Keep the file `passphrase` outside the cluster.
#
#   kubectl exec tiercast-0 -- tiercast admin add backup --role viewer --no-password
#   kubectl exec tiercast-0 -- tiercast admin token create backup --scope backup --ttl 366d -o name |
#     kubectl create secret generic tiercast-backup --from-file=token=/dev/stdin
#   openssl rand -hex 32 > passphrase
#   kubectl create secret generic tiercast-passphrase --from-file=passphrase
#   kubectl apply -f backup.yaml
#
# Create the first backup now:
#
#   kubectl create job first-backup --from cronjob/tiercast-backup
#   kubectl wait job/first-backup --for condition=Complete --timeout 10m
#
# The volume is deleted with its namespace, so copy the archives elsewhere, as in fetch-backup.yaml.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: tiercast-backups
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 10Gi}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: tiercast-backup
spec:
  schedule: "0 2 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: OnFailure
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: registry.example/tiercast:0.14.0
              command:
                - sh
                - -ec
                - |
                  cd /backups
                  archive=$(date -u +%Y%m%dT%H%M%SZ).tcb
                  rm -f part
                  tiercast backup create -o part --passphrase-file /etc/passphrase/passphrase
                  tiercast backup verify part --passphrase-file /etc/passphrase/passphrase
                  mv part "$archive"
                  ln -sf "$archive" latest
                  find . -maxdepth 1 -name '*.tcb' -mtime +13 -exec rm {} +
              env:
                - name: NAMESPACE
                  valueFrom:
                    fieldRef: {fieldPath: metadata.namespace}
                - {name: TIERCAST_SERVER, value: "https://tiercast.$(NAMESPACE).svc:8443"}
                - {name: TIERCAST_CA, value: /etc/tiercast/ca.pem}
                - name: TIERCAST_TOKEN
                  valueFrom:
                    secretKeyRef: {name: tiercast-backup, key: token}
              resources:
                requests: {cpu: 100m, memory: 256Mi}
              securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
              volumeMounts:
                - {name: ca, mountPath: /etc/tiercast}
                - {name: passphrase, mountPath: /etc/passphrase}
                - {name: backups, mountPath: /backups}
          volumes:
            - {name: ca, configMap: {name: tiercast-ca}}
            - {name: passphrase, secret: {secretName: tiercast-passphrase, defaultMode: 0440}}
            - {name: backups, persistentVolumeClaim: {claimName: tiercast-backups}}
