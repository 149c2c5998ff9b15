"""Builds the interim revision with which a server gets its release although it cannot read the active document.

A server learns of a release only from a document that it accepts. The interim document is the one that the server
runs, with the label of the release, so no program changes. Its target is signed for one server and is never stored.
An agent follows it like a staged rollout:

- The target and its active revision are numbered just below the real ones, which the server therefore accepts next.
- The same document is also the prepared revision, under the number of the running one. The server runs and reports
  that number, so it still owes every later change, with that change's conditions.
- A hold keeps any other server on its revision, and also this server if it has just started another one.

The module is pure.
"""

from collections.abc import Collection, Iterator

import msgspec

from tiercast_core import names
from tiercast_core.propagation import mirror, signed_revision
from tiercast_core.propagation.protocol import messages, objects, restarts
from tiercast_core.propagation.transfer import encoding
from tiercast_core.trust import signing


class Document(msgspec.Struct, frozen=True):
    """An interim document."""

    revision: int
    """The revision that the server runs."""
    body: bytes
    digest: names.Digest
    servers: Collection[names.ServerName]
    is_second_schema: bool
    base: bytes | None
    """The document that the server runs, if the coordinator has it."""


class Delivery(msgspec.Struct, frozen=True, array_like=True):
    """An interim revision in transit to a server. It includes the whole document, because no parent keeps that."""

    server: names.ServerId
    signed: tuple[bytes, ...]
    chunks: tuple[messages.Chunk, ...]

    @property
    def frames(self) -> tuple[messages.AnyFrame, ...]:
        return (messages.Offer(self.signed, None), *self.chunks)


def is_interim(target: mirror.SignedTarget | None) -> bool:
    """Return whether a target is that of an interim revision."""
    if target is None or target.content.prepared is None:
        return False
    active, prepared = target.content.active, target.content.prepared
    return prepared.digest == active.digest and prepared.revision <= active.revision


def sign_delivery(
    signer: signing.Signer,
    real: objects.Target,
    server: objects.Admission,
    document: Document,
    revisions: Collection[int],
) -> Delivery:
    """Sign the interim revision of a server. `real` is the current target, and `revisions` are those in the history."""
    number, size = real.active.revision - 1, len(document.body)
    record = objects.Record(real.generation, number, "", document.digest, size, "tiercast", "interim", 0.0)
    signed = mirror.SignedRecord(signer.sign(objects.Kind.RECORD, objects.encode(record)), record)
    ordered, planned = sorted(document.servers), objects.RestartConditions()
    later = (objects.PendingChange(one, planned, withdrawn=True) for one in revisions if one > document.revision)
    pending = (
        restarts.with_servers(objects.PendingChange(number, planned), frozenset(ordered), ordered),
        *(restarts.with_servers(change, (server.name,), ordered) for change in later),
    )
    target = msgspec.structs.replace(
        real,
        seq=real.seq - 1,
        active=objects.RevisionPointer(number, document.digest, size),
        prepared=objects.RevisionPointer(document.revision, document.digest, size),
        early=objects.EarlyServers(servers=(server.server_id,)),
        unconfirmed=None,
        window=objects.RestartPolicy("", hold=objects.HeldServers(everyone=True), pending=pending),
        second_schema=(document.revision,) if document.is_second_schema else (),
        applications=(),
        earlier_revisions=(),
        returns=(),
    )
    raws = (signed.raw, signed_revision.sign_target(signer, target, signed).raw)
    return Delivery(server.server_id, raws, tuple(_chunks(document)))


def _chunks(document: Document) -> Iterator[messages.Chunk]:
    cache, base, offset = encoding.BodyCache(), names.Digest(""), 0
    cache.add(document.digest, document.body)
    if document.base is not None:
        cache.add(base := encoding.digest_of(document.base), document.base)
    while (chunk := cache.chunk(document.digest, base, offset)) is not None:
        offset += len(chunk.data)
        yield chunk
