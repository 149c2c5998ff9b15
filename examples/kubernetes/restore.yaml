# Restores the file backup.tcb in an empty namespace. The old cluster must be gone, and the chart not installed yet.
# Set RELEASE to the name of the old release, and MEMBER to the member whose keys the archive has, as
# `tiercast backup verify` reports. Set the image below, and the size and class of the volume.
#
#   kubectl create secret generic tiercast-passphrase --from-file=passphrase
#   sed "s/RELEASE-N/$MEMBER/; s/RELEASE/$RELEASE/" restore.yaml | kubectl apply -f -
#   kubectl wait pod/tiercast-restore --for condition=Ready --timeout 5m
#   kubectl exec -i tiercast-restore -- sh -c 'cat > /archive/part && mv /archive/part /archive/backup.tcb' < backup.tcb
#   kubectl logs --follow tiercast-restore
#   kubectl wait pod/tiercast-restore --for jsonpath={.status.phase}=Succeeded
#   kubectl delete pod/tiercast-restore "service/$RELEASE-members"
#
# If the restore has succeeded, ignore its advice to run the server. Install the chart instead, without --wait. The pods
# become ready only after you have added the other members, as the manual's page "Run Tiercast on Kubernetes" describes.
# The old accounts, tokens and CA stay valid, and pods log in again by themselves. The archive has no Kubernetes
# objects, so create a new token for Prometheus, and revoke the old one.
apiVersion: v1
kind: Service
metadata:
  name: RELEASE-members                  # as in the chart, because the member's name must lead to the pod
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: RELEASE}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-RELEASE-N                   # the StatefulSet will use this claim
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 10Gi}
---
apiVersion: v1
kind: Pod
metadata:
  name: tiercast-restore
  labels: {app.kubernetes.io/name: RELEASE}
spec:
  hostname: RELEASE-N
  subdomain: RELEASE-members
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
    - name: restore
      image: registry.example/tiercast:0.14.0
      command:
        - sh
        - -ec
        - |
          until [ -e /archive/backup.tcb ]; do sleep 1; done
          set -- /archive/backup.tcb --passphrase-file /etc/passphrase/passphrase
          report=$(tiercast backup verify "$@")
          case $report in
            *"keys of $MEMBER "*) ;;
            *) echo "error: the archive does not belong to $MEMBER: $report"; exit 1 ;;
          esac
          until python3 -c 'import socket, sys; socket.gethostbyname(sys.argv[1])' "$ADDRESS" 2>/dev/null; do
            echo "waiting for the name $ADDRESS"
            sleep 2
          done
          exec tiercast server restore "$@" --address "$ADDRESS" --listen 0s --yes
      env:
        - name: NAMESPACE
          valueFrom:
            fieldRef: {fieldPath: metadata.namespace}
        - {name: MEMBER, value: RELEASE-N}
        - {name: ADDRESS, value: $(MEMBER).RELEASE-members.$(NAMESPACE).svc}
      resources:
        requests: {cpu: 250m, memory: 1536Mi}
      securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
      volumeMounts:
        - {name: data, mountPath: /var/lib/tiercast}
        - {name: archive, mountPath: /archive}
        - {name: passphrase, mountPath: /etc/passphrase}
  volumes:
    - {name: data, persistentVolumeClaim: {claimName: data-RELEASE-N}}
    - {name: archive, emptyDir: {}}
    - {name: passphrase, secret: {secretName: tiercast-passphrase, defaultMode: 0440}}
