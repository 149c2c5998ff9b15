"""Gives the store to the servers to which it moves: MIC's side of `hop.store_stream`.

Each gets a copy that follows the log, and says how far it is. Laws: the record of the move names who may have a copy, and
the admission of that server its key; a MIC that stands by gives nothing until its group has ended, so that the active one
knows how far every copy is.
"""

import socket
from collections.abc import Awaitable, Callable
from typing import Final, Protocol

import anyio
import msgspec

from coordinator import effects, errors, limits, names
from coordinator.hop import credentials, knock, serve, store_stream
from coordinator.host import logs
from coordinator.mic.state import keys, moves
from coordinator.propagation import mirror
from coordinator.store import port
from coordinator.store.backends.etcd import access
from coordinator.store.backends.raft import copying
from coordinator.support import redaction
from coordinator.trust import peers, signing

BEAT_S: Final = 1.0
HEARD_S: Final = 5.0  # ten words of a copy; an older one does not count

_LOG = logs.Log("store")


_PASSIVE: Final = "this MIC is not the active one"

Reads = Callable[[bytes], Awaitable[port.KeyValue | None]]


class Said(msgspec.Struct, frozen=True, array_like=True):
    """What a copying server says, first of all and then at least each second."""

    have: copying.Have = copying.Have()
    behind: int = -1
    """Entries that it lacks; -1 before it has the whole state."""
    whole: bool = False
    """Everything is on its disk, and the next group may begin there."""
    trouble: str = ""


class Refused(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Nothing is given here, or not yet."""

    reason: str


class External(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """The store is in etcd: how to reach it, and the authority sealed to this server. Secret."""

    etcd: access.Access
    authority: bytes


class Late(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """The next group goes on already: this server's member begins with nothing, and gets everything from the others."""

    members: tuple[str, ...]
    authority: bytes
    """Sealed to this server; empty where it has one."""


Frame = copying.Begin | copying.Part | copying.Entries | Refused | External | Late
FRAME = msgspec.msgpack.Decoder(Frame)
_SAID = msgspec.msgpack.Decoder(Said)


class Taking(msgspec.Struct, frozen=True):
    """How far one copy is."""

    said: Said
    heard: float


class Gives(Protocol):
    """What copies are made of."""

    def source(self) -> copying.Source: ...

    async def moved(self) -> None: ...


class Copies:
    """Those of one MIC; `attend` is called for every connection to its port that does not start with TLS."""

    def __init__(
        self,
        cluster: names.ClusterId,
        own: credentials.Credentials,
        clock: effects.Clock,
        gives: Callable[[], Gives | None],
    ) -> None:
        """`gives` is the store, or the one with which the old group has ended."""
        self._gives = gives
        self._knocked: knock.Listener | None = None
        self._open: set[anyio.CancelScope] = set()
        self.late: Callable[[names.ServerId], Late | None] = _in_time
        self.external: Callable[[names.ServerId], Awaitable[External]] | None = None
        self.active = False
        self.reads: Reads = _nothing
        """Reads the external store."""
        self._cluster = cluster
        self._own = own
        self._clock = clock
        self._taking: dict[names.ServerId, Taking] = {}

    def taking(self, server: names.ServerId) -> Said | None:
        """What that server said last; None where it is silent."""
        known = self._taking.get(server)
        return None if known is None or known.heard + HEARD_S < self._clock.monotonic() else known.said

    async def answer_knocks(self, address: str) -> None:
        """Let future members try whether they reach this one, where no other member does. Raises `UnreachableError`."""
        gives = self._gives()
        if self._knocked is None and gives is not None and len(gives.source().members) == 1:
            self._knocked = await knock.listen(address, limits.PORT_RAFT, self._own)

    def deaf(self) -> None:
        """The place is needed by the member itself."""
        if self._knocked is not None:
            self._knocked.close()
            self._knocked = None

    def beside(self, door: serve.Strangers) -> serve.Strangers:
        """Handles connections of both kinds."""
        return _Both(self, door)

    async def attend(self, connected: socket.socket, until: float) -> None:
        """Give to one server until its connection ends. Raises nothing but cancellation."""
        with anyio.CancelScope() as scope:
            self._open.add(scope)
            try:
                await self._attend(connected, until)
            finally:
                self._open.discard(scope)

    def cut(self) -> None:
        """End all connections; the servers come again."""
        for scope in tuple(self._open):
            scope.cancel()

    async def _attend(self, connected: socket.socket, until: float) -> None:
        server = ""
        try:
            stream = await store_stream.accept(connected, until, self._own)
            server = stream.peer.server_id
            try:
                await self._give(stream)
            finally:
                stream.close()
        except (OSError, errors.TiercastError, msgspec.MsgspecError) as problem:
            _LOG.info("copy of the store ended", server=server, reason=redaction.reason(problem))

    async def _give(self, stream: store_stream.Stream) -> None:
        said = _SAID.decode(await stream.receive())
        problem = await self._refusal(stream.peer)
        if problem:
            await stream.send(_encoded(Refused(problem)))
            return
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._listen, stream, said)
                if self.external is not None:
                    await stream.send(_encoded(await self.external(stream.peer.server_id)))
                    await anyio.sleep_forever()
                late = self.late(stream.peer.server_id) if self.active else None
                if late is not None:
                    await stream.send(_encoded(late))
                    await anyio.sleep_forever()
                await self._feed(stream, copying.Giver(said.have))
        except BaseExceptionGroup as several:
            raise several.exceptions[0] from None

    async def _listen(self, stream: store_stream.Stream, said: Said) -> None:
        server = stream.peer.server_id
        while True:
            self._taking[server] = Taking(said, self._clock.monotonic())
            said = _SAID.decode(await stream.receive())

    async def _feed(self, stream: store_stream.Stream, giver: copying.Giver) -> None:
        while (gives := self._gives()) is not None:
            source = gives.source()
            frame = giver.next(source)
            if frame is not None:
                await stream.send(_encoded(frame))
                continue
            with anyio.move_on_after(BEAT_S) as waited:
                await gives.moved()
            if waited.cancelled_caught:
                await stream.send(_encoded(copying.Entries((), source.applied)))

    async def _refusal(self, peer: peers.PeerIdentity) -> str:
        """Why this server gets nothing; empty where it does."""
        if self.external is not None:
            return await refusal(self.reads, self._cluster, peer) if self.active else _PASSIVE
        gives = self._gives()
        if gives is None:
            return "there is no store to be given here"
        state = gives.source().state
        if not self.active and not state.sealed:
            return _PASSIVE

        async def local(key: bytes) -> port.KeyValue | None:
            return state.keys.get(key)

        return await refusal(local, self._cluster, peer)


async def _nothing(_key: bytes) -> None:
    """No store is open."""


def _in_time(_server: names.ServerId) -> None:
    """No group has followed another one."""


class _Both:
    """See `Copies.beside`."""

    def __init__(self, copies: Copies, door: serve.Strangers) -> None:
        self._copies = copies
        self._door = door

    async def attend(self, connected: socket.socket, until: float) -> None:
        first = connected.recv(1, socket.MSG_PEEK)
        to = self._copies if first == store_stream.PREFACE[:1] else self._door
        await to.attend(connected, until)


async def refusal(reads: Reads, cluster: names.ClusterId, peer: peers.PeerIdentity) -> str:
    """Why the server with this certificate gets no copy of the store that is read so."""
    item, trust = await reads(keys.MOVE), await reads(keys.TRUST)
    admitted = await reads(keys.admission(peer.server_id))
    if item is None or trust is None or admitted is None:
        return "the store does not move"
    seats = moves.MOVE.decode(item.value).seats
    if peer.server_id not in {seat.server for seat in seats}:
        return "the store does not move to this server"
    ring = signing.Keyring.trusting(trust.value, cluster)
    signed = mirror.verify(admitted.value, ring)
    if not isinstance(signed, mirror.SignedAdmission) or not signed.content.names_key(peer.key):
        return "this server shows another key than its admission names"
    return "this server is revoked" if peer.server_id in ring.revoked else ""


def _encoded(frame: Frame) -> bytes:
    return msgspec.msgpack.encode(frame)
