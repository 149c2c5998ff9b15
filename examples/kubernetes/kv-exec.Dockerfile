# Adds `tiercast kv exec` to an image without Python. The release archive brings its own, so the image needs only
# glibc 2.28 or newer. In a checkout of Tiercast, run:
#
#   make dist
#   docker build --file examples/kubernetes/kv-exec.Dockerfile --build-arg APP=YOUR_IMAGE --tag shop dist
#
# Use the new image in app.yaml. Remove `command` and `startupProbe` there, and give your program's command as `args`.
# The program gets the key shop/colour as the variable SHOP_COLOUR, and is restarted when a key changes.
# The replicas take turns, so give the Deployment several. With this probe, a pod leaves its Service before its turn:
#
#   readinessProbe: {exec: {command: [test, -e, /dev/shm/ready]}, periodSeconds: 2, failureThreshold: 1}
#
# A liveness probe must outlast a turn with a wrong value, which takes two attempts and a return, of up to 60 s each:
#
#   livenessProbe: {httpGet: {path: /health, port: 8080}, periodSeconds: 10, failureThreshold: 24}
#
# Change the check below to suit your program and image. The cache in /dev/shm outlasts the container, but not its pod.
ARG APP=debian:13-slim
FROM python:3.15-slim AS installer
COPY tiercast-0.14.0.tar.zst /
RUN python3 /tiercast-0.14.0.tar.zst

FROM ${APP}
COPY --from=installer /opt/tiercast /opt/tiercast
ENTRYPOINT ["/opt/tiercast/bin/tiercast", "kv", "exec", "shop/", "--restart", \
    "--ready-file", "/dev/shm/ready", "--stop-delay", "10s", \
    "--ready", "curl -fs localhost:8080/health", "--cache", "/dev/shm/shop.cache", "--"]
