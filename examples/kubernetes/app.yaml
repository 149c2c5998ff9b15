# An unmodified application that gets the folder shop/ as environment variables, such as SHOP_COLOUR. Its replicas take
# turns to restart for a change. Set both images, the program and its URL below. With the chart installed as `tiercast`
# and the service account `shop` in its values, run:
#
#   kubectl exec tiercast-0 -- tiercast kv put shop/colour green
#   kubectl apply -f app.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: shop
---
apiVersion: v1
kind: Service
metadata:
  name: shop
spec:
  selector: {app.kubernetes.io/name: shop}
  ports:
    - {port: 8080}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
spec:
  replicas: 3
  selector:
    matchLabels: {app.kubernetes.io/name: shop}
  template:
    metadata:
      labels: {app.kubernetes.io/name: shop}
    spec:
      serviceAccountName: shop
      automountServiceAccountToken: false
      enableServiceLinks: false          # their variables would begin with SHOP_ and TIERCAST_
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: tiercast
          image: registry.example/tiercast:0.14.0
          args: [tiercast, copy-exec, /tiercast]
          resources:
            requests: {cpu: 50m, memory: 128Mi}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: tiercast, mountPath: /tiercast}
      containers:
        - name: shop
          image: registry.example/shop:1
          command: [/tiercast/tiercast, kv, exec, shop/, --restart, --ready, "http://localhost:8080/health",
                    --ready-port, "8081", --cache, /dev/shm/shop.cache, --]
          args: [/shop]                  # the image's own entry point and arguments
          envFrom:
            - configMapRef: {name: tiercast-client}
          readinessProbe:
            httpGet: {port: 8081}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 1
          resources:
            requests: {cpu: 50m, memory: 128Mi}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: tiercast, mountPath: /tiercast, readOnly: true}
            - {name: login, mountPath: /var/run/secrets/tiercast}
      volumes:
        - {name: tiercast, emptyDir: {}}
        - name: login
          projected:
            sources:
              - serviceAccountToken: {audience: tiercast, path: token}
