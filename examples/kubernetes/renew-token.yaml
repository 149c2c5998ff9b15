# Renews the token of app.yaml every week. The token stays the same, so the application keeps running.
#
# A token that was created with a certificate can renew itself without any further right. The job therefore needs
# neither an administrator's token nor the Kubernetes API. The application gets no certificate, and cannot renew its token.
# These commands replace the application's token. Afterwards, revoke the former one with `tiercast admin token revoke`.
#
#   kubectl exec tiercast-0 -- tiercast admin token create shop --scope kv:/kv/shop/:rw --certificate /dev/shm/shop -o name |
#     kubectl create secret generic tiercast-shop --from-file=token=/dev/stdin --dry-run=client -o yaml | kubectl replace -f -
#   folder=$(mktemp -d)
#   kubectl cp tiercast-0:/dev/shm/shop "$folder"
#   kubectl create secret generic tiercast-shop-renewal --from-file="$folder"
#   kubectl exec tiercast-0 -- rm -r /dev/shm/shop
#   rm -r "$folder"
#   kubectl rollout restart deployment/shop
#   kubectl apply -f renew-token.yaml
#   kubectl create job first-renewal --from cronjob/tiercast-shop-renewal
#   kubectl wait job/first-renewal --for condition=Complete --timeout 5m
#
# The job discards the new certificate, because the first one still proves the right to renew after it has expired.
# This job is therefore not for an etcd client, which logs in with the certificate. After a rotation of the CA or a restore
# into another namespace, replace the token and both Secrets.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: tiercast-shop-renewal
spec:
  schedule: "0 3 * * 0"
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
            - name: renew
              image: registry.example/tiercast:0.14.0
              command:
                - sh
                - -ec
                - |
                  umask 077
                  folder=$(mktemp -d -p /dev/shm)
                  trap 'rm -r "$folder"' EXIT
                  cp /etc/renewal/* "$folder"
                  tiercast admin token renew "$folder"
              resources:
                requests: {cpu: 50m, memory: 128Mi}
              securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
              volumeMounts:
                - {name: renewal, mountPath: /etc/renewal}
          volumes:
            - {name: renewal, secret: {secretName: tiercast-shop-renewal, defaultMode: 0440}}
