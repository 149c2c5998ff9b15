# The image of a Tiercast server. docs/how-to/container.md explains how to use it.
ARG BASE=python:3.13-slim
FROM ${BASE}

COPY . /src
RUN python3 -m pip install --no-cache-dir --constraint /src/requirements.lock "/src[etcd-api,speed]"

ENV TIERCAST_CONTEXT_FILE=/var/lib/tiercast/contexts.yaml
VOLUME /var/lib/tiercast
# The API and the web UI, direct connections of the Python client, and the etcd API
EXPOSE 8443 7401 2379
ENTRYPOINT ["/bin/sh", "/src/distribution/entrypoint.sh"]
CMD ["tiercast", "server", "run"]
