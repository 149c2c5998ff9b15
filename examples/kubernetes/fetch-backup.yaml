# A pod for copying the latest archive of the chart's backup to your machine. Set RELEASE to the name of the release,
# and the image below. `backup verify` names the member whose keys the archive has, which a restore needs.
#
#   sed "s/RELEASE/$RELEASE/" fetch-backup.yaml | kubectl apply -f -
#   kubectl wait pod/tiercast-fetch --for condition=Ready --timeout 5m
#   kubectl exec tiercast-fetch -- cat /backups/latest > backup.tcb
#   kubectl exec -i tiercast-fetch -- tiercast backup verify /backups/latest --passphrase-file - < passphrase
#   kubectl delete pod tiercast-fetch --now
apiVersion: v1
kind: Pod
metadata:
  name: tiercast-fetch
spec:
  restartPolicy: Never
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
    - name: fetch
      image: registry.example/tiercast:0.14.0
      command: [sleep, "3600"]
      resources:
        requests: {cpu: 100m, memory: 256Mi}
      securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
      volumeMounts:
        - {name: backups, mountPath: /backups}
  volumes:
    - {name: backups, persistentVolumeClaim: {claimName: RELEASE-backups}}
