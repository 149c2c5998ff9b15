# An application that connects through the Service and follows its settings in the folder shop/.
#
#   kubectl exec tiercast-0 -- tiercast admin add shop --role operator --no-password
#   kubectl exec tiercast-0 -- tiercast admin token create shop --scope kv:/kv/shop/:rw --ttl 366d -o name |
#     kubectl create secret generic tiercast-shop --from-file=token=/dev/stdin
#   kubectl exec tiercast-0 -- tiercast kv put shop/colour green
#   kubectl apply -f app.yaml
#   kubectl rollout status deployment/shop
#   kubectl logs deployment/shop
#
# A program in another language gets the settings as variables, and its replicas take turns to restart for a change:
#
#   tiercast kv exec shop/ --restart --ready CHECK --cache /dev/shm/shop.cache -- PROGRAM
#
# kv-exec.Dockerfile adds that command to its image, and renew-token.yaml keeps the token valid.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: shop}
  template:
    metadata:
      labels: {app.kubernetes.io/name: shop}
    spec:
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
        - name: shop
          image: registry.example/tiercast:0.14.0   # your own image needs only the package tiercast-client
          command:
            - python3
            - -uc
            - |
              import dataclasses, pathlib, signal, sys, tiercast

              @dataclasses.dataclass
              class Shop:
                  colour: str = "white"

              signal.signal(signal.SIGTERM, lambda *_: sys.exit())
              settings = tiercast.Client().settings("shop/", Shop, on_change=print)
              print(settings.current)
              pathlib.Path("/dev/shm/started").touch()
              signal.pause()
          env:
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - {name: TIERCAST_SERVER, value: "https://tiercast.$(NAMESPACE).svc:8443"}
            - {name: TIERCAST_CA, value: /etc/tiercast/ca.pem}
            - name: TIERCAST_TOKEN
              valueFrom:
                secretKeyRef: {name: tiercast-shop, key: token}
          startupProbe:
            exec: {command: [test, -e, /dev/shm/started]}
            periodSeconds: 2
            failureThreshold: 60
          resources:
            requests: {cpu: 50m, memory: 128Mi}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: ca, mountPath: /etc/tiercast}
      volumes:
        - {name: ca, configMap: {name: tiercast-ca}}
