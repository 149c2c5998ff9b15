"""Names every revision, artifact and secret that a server must hold, because it may have to run them without its
parent. The module is pure.

A server may have to run:

- the active revision,
- a prepared revision,
- the revision to which an unconfirmed revision reverts,
- an earlier revision that the target names for its site, such as that of an urgent fix,
- the revision that it keeps running until it may restart,
- the last good parameters of each of its roles,
- the earlier parameters with which a role, or a run of a job, is still running.
"""

from collections.abc import Container, Iterable, Iterator, Mapping

import msgspec

from tiercast_core import names
from tiercast_core.document import artifact_references, expansion, release_labels, secret_references
from tiercast_core.propagation.protocol import effective, messages, objects

_NO_SITE = names.SiteName("")


class ArtifactsAndSecrets(msgspec.Struct, frozen=True):
    """The artifacts and secrets that one revision needs on one server."""

    artifacts: artifact_references.ByRole = {}
    secrets: frozenset[secret_references.Reference] = frozenset()
    release: artifact_references.Reference | None = None
    """The release of Tiercast itself."""

    def describe_missing(self, stock: Container[str]) -> Iterator[str]:
        """Describe the items that are not in `stock`, which holds digests of artifacts and pins of secrets."""
        for references in self.artifacts.values():
            yield from (f"the artifact {one.name}" for one in references if one.digest and one.digest not in stock)
        yield from (f"the secret {secret.name}" for secret in sorted(self.secrets) if secret.pin not in stock)
        if self.release is not None and self.release.digest not in stock:
            yield f"Tiercast {release_labels.version(self.release)}"


class LastGoodParams(msgspec.Struct, frozen=True):
    """A role's last good parameters."""

    type: str
    params: artifact_references.Params
    latest: LastGoodParams | None = None
    """Newer parameters with which the role starts while the server waits for a download."""


class Needs(msgspec.Struct, frozen=True):
    """What one server must hold."""

    revisions: Mapping[names.Digest, ArtifactsAndSecrets | None] = {}
    """The items of each revision, or None if the revision's document has not arrived yet."""
    artifacts: Mapping[str, artifact_references.Reference] = {}
    """The artifacts to fetch, by digest."""
    secrets: frozenset[secret_references.Reference] = frozenset()
    """The secrets to fetch."""
    kept: frozenset[str] = frozenset()
    """The digests and pins of further items, which must not be deleted. The coordinator may no longer supply them."""

    @property
    def releases(self) -> dict[str, artifact_references.Reference]:
        """The releases of Tiercast that the revisions name, by digest."""
        return {one.release.digest: one.release for one in self.revisions.values() if one and one.release}

    @property
    def lacks_document(self) -> bool:
        return None in self.revisions.values()


def revisions(
    target: objects.Target, running: names.Digest, site: names.SiteName = _NO_SITE
) -> frozenset[names.Digest]:
    """Return the digests of the revisions that a server of a site may have to run. `running` is one that it
    runs now.
    """
    return frozenset(
        {
            running,
            target.active.digest,
            *(pointer.digest for pointer in effective.other_revisions(target, site)),
        }
    )


def items(document: expansion.Expanded, server: names.ServerName) -> ArtifactsAndSecrets:
    return ArtifactsAndSecrets(
        artifact_references.on_server(document, server),
        secret_references.of_server(document, server),
        release_labels.current(document.document),
    )


def of_server(
    target: objects.Target,
    running: names.Digest,
    documents: Mapping[names.Digest, ArtifactsAndSecrets],
    fallbacks: Iterable[LastGoodParams],
    acks: Iterable[messages.RoleAck],
    others: Iterable[names.Digest] = (),
) -> Needs:
    """Return what a server must hold. `documents` has the items of the revisions whose documents the server has, and
    `acks` are the reports of the server's roles. `others` are further revisions that it runs or may have to run.
    """
    by_revision = {digest: documents.get(digest) for digest in (*revisions(target, running), *others)}
    known = [one for one in by_revision.values() if one is not None]
    artifacts = (reference for one in known for used in one.artifacts.values() for reference in used)
    kept = {digest for ack in acks for digest in running_artifacts(ack)}
    for fallback in (one for good in fallbacks for one in (good, good.latest) if one is not None):
        kept.update(reference.digest for reference in artifact_references.from_params(fallback.type, fallback.params))
        kept.update(reference.pin for reference in secret_references.of_params(fallback.params))
    return Needs(
        by_revision,
        {reference.digest: reference for reference in artifacts if reference.digest},
        frozenset[secret_references.Reference]().union(*(one.secrets for one in known)),
        frozenset(kept),
    )


def running_artifacts(ack: messages.RoleAck) -> tuple[str, ...]:
    """Return the digests of the artifacts with which a role is running."""
    return tuple(text.rpartition(artifact_references.PINNED)[2] for text in ack.artifacts)
