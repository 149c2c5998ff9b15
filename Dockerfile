# The image of Tiercast, which is built from the release archive. Run `make dist` first.
# docs/how-to/container.md explains how to use the image.
ARG INSTALLER=python:3.15-slim
ARG BASE=debian:13-slim
ARG VERSION=0.14.0

FROM ${INSTALLER} AS installer
ARG VERSION
COPY dist/tiercast-${VERSION}.tar.zst distribution/entrypoint.sh /
# Git may have checked the entry point out with Windows line endings.
RUN python3 /tiercast-${VERSION}.tar.zst \
    && ln -s python /opt/tiercast/versions/${VERSION}/bin/python3 \
    && tr -d '\r' </entrypoint.sh >/opt/tiercast/entrypoint.sh \
    && chmod 644 /opt/tiercast/entrypoint.sh

FROM ${BASE}
ARG VERSION
COPY --from=installer /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=installer /opt/tiercast /opt/tiercast
# A new volume gets the mode of its mount point, and a user without an entry in /etc/passwd has the group 0.
RUN mkdir -p /var/lib && mkdir -m 1775 /var/lib/tiercast /credentials

# The command runs without the launcher, because a new image is the only way to upgrade a container.
ENV PATH=/opt/tiercast/versions/${VERSION}/bin:${PATH} TIERCAST_CONTEXT_FILE=/var/lib/tiercast/contexts.yaml
USER 10001
VOLUME /var/lib/tiercast
# The API and the web UI, direct connections of the Python client, and the etcd API
EXPOSE 8443 7401 2379
ENTRYPOINT ["/bin/sh", "/opt/tiercast/entrypoint.sh"]
CMD ["tiercast", "server", "run"]
