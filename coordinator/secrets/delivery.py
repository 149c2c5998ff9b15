"""Sends secrets to the servers that need them, and records which server has received which secret.

Invariants:

- A server receives a version of a secret only if a revision specifies that version for one of the server's roles.
  That revision must already have been sent to the servers, and must be current or still run at the server's site.
- Each delivery is recorded in the store before the secret is sent, so the list that `secrets_delivered_to` returns is
  always complete.
"""

import anyio

from coordinator.request import context, copies
from coordinator.secrets import records, revisions, waiting_servers
from coordinator.store import commands
from tiercast import errors
from tiercast.api import secrets
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import secret_references
from tiercast_core.propagation.protocol import objects
from tiercast_core.trust import secret_transfer

DELIVERED = b"/private/secrets/delivered/"
"""The key prefix for the record of delivered secrets. The key `<server id>/<name>` below it holds the highest
version of the secret that the server has received.
"""
BATCH = limits.STORE_TXN_OPERATIONS // 4
PAYLOADS_KEPT = 16


class _Deliveries:
    """Records in the store which secrets each server has received. Concurrent deliveries are recorded in one
    transaction.
    """

    def __init__(self) -> None:
        self.payloads: dict[str, bytes] = {}
        """Caches the most recently requested payloads by secret version, so that a rotation does not read the
        store again for each server.
        """
        self.reading = anyio.Lock()
        self._committed: dict[bytes, int] | None = None
        self._pending: dict[bytes, int] = {}
        self._writing = anyio.Lock()

    async def record(self, ctx: context.RequestContext, key: bytes, version: int) -> None:
        """Wait until the store records that a server has received `version` of a secret, or a later version. `key`
        is the store key for that server and secret. Raises the error of the store if the commit fails.
        """
        self._pending[key] = max(version, self._pending.get(key, 0))
        async with self._writing:
            if self._committed is None:
                self._committed = {item.key: int(item.value) for item in (await ctx.store.scan(DELIVERED)).items}
            if self._committed.get(key, 0) >= version:
                if self._pending.get(key, 0) <= self._committed[key]:
                    self._pending.pop(key, None)
                return
            async with ctx.write_lock:
                batch = {key: max(version, self._pending.pop(key, 0))}
                while self._pending and len(batch) < BATCH:
                    other = next(iter(self._pending))
                    batch[other] = max(self._pending.pop(other), self._committed.get(other, 0))
                puts = tuple(commands.put(other, b"%d" % number) for other, number in batch.items())
                await ctx.commit(context.Change(puts, ctx.state))
            self._committed |= batch


async def deliver(ctx: context.RequestContext, caller: context.Caller, body: bytes) -> secret_transfer.SecretChunk:
    """Respond to a server's request for the value of a secret. Raises `UnauthenticatedError` unless a current
    server has signed the request.
    """
    wanted, signer = secret_transfer.verify_request(ctx.deps.cluster, body)
    server = authenticate(ctx, wanted.server_id, signer)
    copies.reject_cloned_server(ctx, caller, wanted.server_id)
    reference = secret_references.Reference(wanted.name, wanted.pin)
    documents = await revisions.distributed_documents(ctx, server.site)
    if server.state is not objects.AdmissionState.PLACED or not (
        any(reference in secret_references.of_server(document, server.name) for document in documents)
        or reference in await waiting_servers.earlier_secrets_used_at_site(ctx, server)
    ):
        return secret_transfer.SecretChunk(
            problem="no role of this server uses this version of the secret in the current revision"
        )
    payload = await payload_for_server(ctx, server.server_id, reference)
    if payload is None:
        return secret_transfer.SecretChunk(
            problem="the coordinator has lost the value of the secret; set it with `tiercast secret put`"
        )
    authenticate(ctx, wanted.server_id, signer)  # it may have been revoked in the meantime
    return secret_transfer.encrypt_chunk(wanted, payload)


async def payload_for_server(
    ctx: context.RequestContext, server_id: names.ServerId, reference: secret_references.Reference
) -> bytes | None:
    """Return a secret's payload for sending to a server, after recording the delivery in the store. Return None if
    the store has lost the value.
    """
    deliveries = ctx.component(_Deliveries)
    payload = await _payload(ctx, deliveries, reference.pin)
    if payload is not None:
        await deliveries.record(ctx, _prefix(server_id) + reference.name.encode(), reference.version)
    return payload


def authenticate(ctx: context.RequestContext, server_id: names.ServerId, signer: str) -> objects.Admission:
    """Return the membership record of the server that has signed a request. Raises `UnauthenticatedError` if the
    server is unknown or revoked, or has another key.
    """
    content = ctx.state.content
    signed = content.admissions.get(server_id)
    if (
        signed is None
        or server_id in content.trust.content.revoked
        or not signed.content.key_digest
        or not signed.content.accepts_key(signer)
    ):
        raise errors.UnauthenticatedError("the request is not signed by a server of this cluster")
    return signed.content


async def _payload(ctx: context.RequestContext, deliveries: _Deliveries, pin: str) -> bytes | None:
    if pin not in deliveries.payloads:
        async with deliveries.reading:
            if (
                pin not in deliveries.payloads
                and (payload := await records.read_decrypted_payload(ctx, pin)) is not None
            ):
                deliveries.payloads = dict([*deliveries.payloads.items(), (pin, payload)][-PAYLOADS_KEPT:])
    return deliveries.payloads.get(pin)


async def secrets_delivered_to(ctx: context.RequestContext, server_id: names.ServerId) -> tuple[secrets.Known, ...]:
    """Return every secret that a server has ever received."""
    prefix = _prefix(server_id)
    items = (await ctx.store.scan(prefix)).items
    stored, pins = await records.load(ctx) if items else {}, revisions.active_pins(ctx)
    used, known = {reference.name for reference in await revisions.live_references(ctx)}, []
    for item in items:
        name, version = item.key.removeprefix(prefix).decode(), int(item.value)
        current = pins[name].version if name in pins else stored[name].current if name in stored else None
        is_current = current is not None and version >= current
        known.append(secrets.Known(name, version, is_current=is_current, in_use=name in used))
    return tuple(known)


def _prefix(server_id: names.ServerId) -> bytes:
    return DELIVERED + server_id.encode() + b"/"
