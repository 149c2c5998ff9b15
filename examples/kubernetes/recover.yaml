# Recovers the store after the loss of two volumes. Set RELEASE to the name of the release, MEMBER to the pod
# that still has its volume, and the image below.
#
#   kubectl scale statefulset "$RELEASE" --replicas 0
#   kubectl wait pod -l "app.kubernetes.io/name=$RELEASE" --for delete --timeout 5m
#   sed "s/RELEASE-N/$MEMBER/" recover.yaml | kubectl apply -f -
#   kubectl wait pod/tiercast-recover --for jsonpath={.status.phase}=Succeeded --timeout 5m
#   kubectl logs tiercast-recover
#   kubectl delete pod tiercast-recover
#   kubectl scale statefulset "$RELEASE" --replicas 3
#
# Then log in and add the other members, as the manual's page "Run Tiercast on Kubernetes" describes.
apiVersion: v1
kind: Pod
metadata:
  name: tiercast-recover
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
    - name: recover
      image: registry.example/tiercast:0.14.0
      args: [tiercast, store, recover, --yes]
      resources:
        requests: {cpu: 250m, memory: 1536Mi}
      securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
      volumeMounts:
        - {name: data, mountPath: /var/lib/tiercast}
  volumes:
    - {name: data, persistentVolumeClaim: {claimName: data-RELEASE-N}}
