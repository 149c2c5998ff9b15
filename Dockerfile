# The image of a Tiercast server. docs/how-to/container.md explains how to use it.
ARG BASE=python:3.15-slim
FROM ${BASE}

COPY . /src
# Git may have checked the entry point out with Windows line endings. A new volume gets the mode of its mount point, and
# a user without an entry in /etc/passwd has the group 0.
RUN python3 -m pip install --no-cache-dir --constraint /src/requirements.lock "/src[etcd-api,speed]" \
    && sed -i 's/\r$//' /src/distribution/entrypoint.sh \
    && chmod -R a+rX /src \
    && mkdir -p /var/lib && mkdir -m 1775 /var/lib/tiercast /credentials

ENV TIERCAST_CONTEXT_FILE=/var/lib/tiercast/contexts.yaml
VOLUME /var/lib/tiercast
# The API and the web UI, direct connections of the Python client, and the etcd API
EXPOSE 8443 7401 2379
ENTRYPOINT ["/bin/sh", "/src/distribution/entrypoint.sh"]
CMD ["tiercast", "server", "run"]
