"""Serves the sessions in which servers deliver their outbox entries and reported keys to the active coordinator.

Invariants:

- A batch counts only if the key in the server's membership record has signed it for this session.
- A receipt confirms only what the store has committed.
"""

import functools
import socket

import anyio
import msgspec

from coordinator.keys.outbox import failures, senders
from coordinator.request import context, site_budget
from tiercast import errors
from tiercast.common import redaction
from tiercast_core import names
from tiercast_core.document import upward_keys
from tiercast_core.hop import link, streams
from tiercast_core.hop.outbox import pipe
from tiercast_core.host import logs
from tiercast_core.propagation import mirror
from tiercast_core.propagation.outbox import messages, receiving
from tiercast_core.propagation.parent import seniority
from tiercast_core.propagation.protocol import objects
from tiercast_core.support import pacing
from tiercast_core.trust import signing, statements

ROOM_S = 20.0  # how soon a waiting server learns of room that other servers or a new document have made
RETRY_S = 2.0
SETTLE_S = 0.1  # between two receipts that only announce room

_LOG = logs.Log("outbox")


class Service:
    """Serves the stream `OUTBOX` during one leadership term."""

    def __init__(self, ctx: context.RequestContext, own: link.LocalCredentials) -> None:
        self._ctx, self._own = ctx, own
        self._scopes: set[anyio.CancelScope] = set()

    async def run(self) -> None:
        """Load the records and follow the document until the task is cancelled, and then end all sessions."""
        ctx, table = self._ctx, self._ctx.component(senders.Senders)
        try:
            while True:
                changed = ctx.notifier.next_change()
                try:
                    await ctx.component(failures.Failures).load(ctx)
                    async with table.turn:
                        await table.load(ctx)
                except errors.TiercastError:
                    await anyio.sleep(RETRY_S)
                else:
                    await changed.wait()
        finally:
            for scope in tuple(self._scopes):
                scope.cancel()

    async def attend(self, connected: socket.socket, until: float) -> None:
        """Serve one connection until it ends. Errors are logged, not raised."""
        with anyio.CancelScope() as scope:
            self._scopes.add(scope)
            try:
                async with pipe.accept(connected, until, self._own) as child:
                    streams.authorize(self._ctx.state.content, child.peer, b"")
                    with anyio.fail_after(streams.OUTBOX.silent_s):
                        hello = messages.HELLO.decode(await child.receive())
                    session = _Session(self._ctx, child, hello)
                    child.pace = functools.partial(self._pace, session.member().site)
                    await session.run()
            except pipe.FAILURES as error:
                _LOG.debug("an outbox connection ended", reason=redaction.reason(error))
            finally:
                self._scopes.discard(scope)

    async def _pace(self, site: names.SiteName, size_bytes: int) -> None:
        await site_budget.wait_to_receive(self._ctx, site, pacing.PendingChunk(pacing.TrafficKind.OUTBOX, size_bytes))


class _Session:
    def __init__(self, ctx: context.RequestContext, child: pipe.Pipe, hello: messages.Hello) -> None:
        signed = mirror.verify(hello.admission, signing.Keyring(ctx.deps.cluster, ctx.state.content.trust.content))
        if not isinstance(signed, mirror.SignedAdmission):
            raise errors.ProtocolError("the server did not send its membership record")
        self._ctx, self._child, self._senders = ctx, child, ctx.component(senders.Senders)
        self._server, self._claim = signed.content.server_id, hello.claim
        self._last_receipt = messages.Receipt(hello.nonce, ctx.deps.random.token(16), 0, (0, 0), {}, {})
        self._responding = anyio.Lock()

    def member(self) -> objects.Admission:
        """Return the server's current membership record. Raises `NotAllowedError` unless the server is assigned to a
        site, the connection comes from that site, and the sender is not a copy of the server's disk.
        """
        content = self._ctx.state.content
        own, peer = (content.admissions.get(one) for one in (self._server, self._child.peer.server_id))
        if own is None or self._server in content.trust.content.revoked or not own.content.key_digest:
            raise errors.NotAllowedError("the coordinator has no membership record with this server's key")
        if own.content.state is not objects.AdmissionState.PLACED:
            raise errors.NotAllowedError("this server is not assigned to a site")
        if peer is None or peer.content.site != own.content.site:
            raise errors.NotAllowedError(f"the connection does not come from the site {own.content.site}")
        if self._ctx.master.machines.is_duplicate_machine(self._server, self._claim):
            raise errors.NotAllowedError(seniority.REJECTED)
        return own.content

    async def run(self) -> None:
        ctx, connected, challenge = self._ctx, self._senders.connected, self._last_receipt.challenge
        ctx.require_writable()
        assert ctx.kv is not None
        await ctx.kv.usage.wait_until_counted()
        connected[self._server] = challenge
        try:
            await self._respond(None)
            async with pipe.background_task_group() as tasks:
                tasks.start_soon(self._announce_free_space)
                while True:
                    await self._respond(self._verify_batch(await self._child.receive()))
        finally:
            if connected.get(self._server) == challenge:
                del connected[self._server]

    def _verify_batch(self, message: bytes) -> messages.Batch:
        statement = statements.verify(self._ctx.deps.cluster, messages.BATCH_KIND, message)
        if statement.server_id != self._server or not self.member().accepts_key(statement.key_digest):
            raise errors.SignatureError("the batch is not signed by its server")
        batch = messages.unpack(statement.payload)
        if (batch.challenge, batch.index) != (self._last_receipt.challenge, self._last_receipt.index + 1):
            raise errors.ProtocolError("the batch belongs to another session or is out of order")
        return batch

    async def _respond(self, batch: messages.Batch | None) -> None:
        """Commit a batch, if there is one, and send a receipt."""
        ctx, table = self._ctx, self._senders
        async with self._responding:
            async with table.turn:
                await table.load(ctx)
                member, leadership = self.member(), ctx.require_writable()
                if not leadership.left_s:
                    raise errors.NoCoordinatorError("this coordinator is no longer the leader")
                table.connected.setdefault(self._server, self._last_receipt.challenge)
                self._last_receipt = msgspec.structs.replace(
                    self._last_receipt,
                    refusal=self._last_receipt.refusal if batch is None else await table.commit(ctx, member, batch),
                    index=self._last_receipt.index if batch is None else batch.index,
                    leader=(ctx.state.version.generation, leadership.term),
                    outboxes=table.outboxes(ctx, member),
                    reports=table.reports(ctx, member),
                )
            await self._child.send(ctx.signer.sign(messages.RECEIPT_KIND, msgspec.msgpack.encode(self._last_receipt)))

    async def _announce_free_space(self) -> None:
        ctx = self._ctx
        assert ctx.kv is not None
        while True:
            member, last_receipt = self.member(), self._last_receipt
            outboxes = self._senders.outboxes(ctx, member)
            prefixes = (upward_keys.prefix(template, member.site, member.name) for template in outboxes)
            deletion = ctx.kv.server_keys.next_deletion(prefixes)
            is_outdated = (outboxes.keys(), self._senders.reports(ctx, member).keys()) != (
                last_receipt.outboxes.keys(),
                last_receipt.reports.keys(),
            )
            if is_outdated or any(
                receiving.should_announce_free_space(last_receipt.outboxes[key].room, one.room)
                for key, one in outboxes.items()
            ):
                await self._respond(None)
            with anyio.move_on_after(ROOM_S):
                await deletion.wait()
            await anyio.sleep(SETTLE_S)
