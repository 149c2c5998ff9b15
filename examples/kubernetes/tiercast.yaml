# A cluster of three members. Set the image below, create the shared secret, and apply this file:
#
#   openssl rand -hex 32 | kubectl create secret generic tiercast --from-file=members=/dev/stdin
#   kubectl apply -f tiercast.yaml
#
# When `kubectl rollout status statefulset/tiercast` has finished, create an administrator and publish the CA. The
# commands of the other manifests need both. The login lasts 12 hours, and applies only to this pod's volume.
# After that time, or after the volume was lost, use `tiercast login NAME`.
#
#   kubectl exec -it tiercast-0 -- tiercast login
#   kubectl exec tiercast-0 -- tiercast web --ca /dev/stdout | kubectl create configmap tiercast-ca --from-file=ca.pem=/dev/stdin
apiVersion: v1
kind: Service
metadata:
  name: tiercast
  labels: {app.kubernetes.io/name: tiercast}   # for service-monitor.yaml
spec:
  selector: {app.kubernetes.io/name: tiercast}
  ports:
    - {name: https, port: 8443}
    - {name: direct, port: 7401}
    - {name: etcd, port: 2379}
---
apiVersion: v1
kind: Service
metadata:
  name: tiercast-members
spec:
  clusterIP: None
  publishNotReadyAddresses: true         # the members must find each other to become ready
  selector: {app.kubernetes.io/name: tiercast}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: tiercast
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: tiercast}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: tiercast
spec:
  replicas: 3                            # do not scale; TIERCAST_MEMBERS lists the members
  serviceName: tiercast-members
  podManagementPolicy: Parallel          # no member becomes ready alone
  minReadySeconds: 10                    # clients reconnect before the next member restarts
  selector:
    matchLabels: {app.kubernetes.io/name: tiercast}
  template:
    metadata:
      labels: {app.kubernetes.io/name: tiercast}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false          # their variables would begin with TIERCAST_
      terminationGracePeriodSeconds: 120
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: tiercast}
      containers:
        - name: tiercast
          image: registry.example/tiercast:0.14.0
          env:
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - name: TIERCAST_MEMBERS
              value: >-
                tiercast-0.tiercast-members.$(NAMESPACE).svc,
                tiercast-1.tiercast-members.$(NAMESPACE).svc,
                tiercast-2.tiercast-members.$(NAMESPACE).svc
            - {name: TIERCAST_MEMBERS_SECRET_FILE, value: /etc/tiercast/members}
            - {name: TIERCAST_CLUSTER_ADDRESS, value: tiercast.$(NAMESPACE).svc}
          ports:
            - {name: https, containerPort: 8443}
            - {name: direct, containerPort: 7401}
            - {name: etcd, containerPort: 2379}
          startupProbe:                  # a member with an empty volume waits for the others without a limit
            exec: {command: [tiercast, server, status]}
            periodSeconds: 5
            timeoutSeconds: 10
            failureThreshold: 1000000
          livenessProbe:                 # asks only this member's server agent, so a lost quorum restarts nothing
            exec: {command: [tiercast, server, status]}
            periodSeconds: 30
            timeoutSeconds: 30           # a starved node is slow, and a restart would not help
            failureThreshold: 4
          readinessProbe:
            exec: {command: [tiercast, store, ready]}
            periodSeconds: 5
            timeoutSeconds: 10
          resources:
            requests: {cpu: 250m, memory: 1536Mi}      # holds a full store; the manual has a rule for less memory
            limits: {memory: 1536Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/tiercast}
            - {name: secret, mountPath: /etc/tiercast, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: tiercast, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
