# The image that you have built from the Dockerfile and pushed. The project publishes none.
image: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# The scopes of each service account whose pods may log in. A service account of another namespace is written as
# NAMESPACE/NAME, and that namespace must exist. For example:
#
#   apps:
#     shop: [kv:shop/:r, reveal:shop/]
#     billing/worker: [kv:billing/:rw]
apps: {}

# The audience of the pods' tokens. If a Kubernetes cluster has several releases, give each its own.
audience: tiercast

# 3 or 5. The number cannot be changed after the installation.
members: 3

# A Secret whose key `members` has at least 32 random bytes. Without it, the chart generates a Secret, which outlasts
# `helm uninstall`. Set it for `helm template` and Argo CD, which would generate another secret at each render.
existingSecret: ""

# The volume of each member. Kubernetes does not allow changing these values after the installation.
storage:
  size: 10Gi
  className: ""

# The memory holds a full store. The manual has a rule for less.
resources:
  requests: {cpu: 250m, memory: 1536Mi}
  limits: {memory: 1536Mi}

nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}

backup:
  # A Secret whose key `passphrase` encrypts the archives. Naming it turns the backup on. Keep a copy of the
  # passphrase outside the cluster.
  passphraseSecret: ""
  schedule: "0 2 * * *"
  keepDays: 14
  storage:
    size: 10Gi
    className: ""

# Clients reach only the ports of the Service, and only from this namespace, from the namespaces in `apps`, and from
# namespaces with the label tiercast-client=true.
networkPolicy:
  enabled: true
  # Further peers of a NetworkPolicy, such as an `ipBlock` with servers outside Kubernetes.
  extraClients: []

monitoring:
  # A Secret whose key `token` has a token with the scope system:r, without a line break. Naming it creates a
  # ServiceMonitor for the Prometheus Operator.
  tokenSecret: ""
  # The labels that the `serviceMonitorSelector` of your Prometheus requires.
  labels: {}
