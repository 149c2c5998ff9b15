"""Serves copies of the store to the servers to which the store is moving.

This module is the coordinator's side of the protocol in `hop.streams`. Each server receives the store's state
and then every new log entry, and reports its progress.

Invariants:

- A server may copy the store only if it is listed as a new member for the move, and only if it authenticates with
  the key in its membership record.
- A standby serves no copies until its Raft group is sealed (permanently closed), so that the leader knows the
  progress of every copy.
- A machine that has replaced a new member never gets the sealed state, because it would vote without the promises of
  its predecessor. The sealed state lists only the old machine's key.
"""

import socket
from collections.abc import Awaitable, Callable
from typing import Final, Protocol

import anyio
import msgspec

from coordinator.state import keys, moves
from coordinator.store import port
from coordinator.store.backends.etcd import access
from coordinator.store.backends.raft import copying
from tiercast import errors
from tiercast.common import limits, redaction
from tiercast_core import effects, names
from tiercast_core.hop import credentials, probe, streams
from tiercast_core.host import logs
from tiercast_core.propagation import mirror
from tiercast_core.trust import peers, signing

BEAT_S: Final = 1.0
REPORT_MAX_AGE_S: Final = 5.0  # a store copy's progress report is ignored after this long

_LOG = logs.Log("store")


NO_MOVE: Final = "no move of the store is in progress"
_PASSIVE: Final = "this coordinator is not the active one"

Reads = Callable[[bytes], Awaitable[port.KeyValue | None]]


class CopyProgress(msgspec.Struct, frozen=True, array_like=True):
    """The progress report of a server that is copying the store. The server sends a report when it connects, and
    then at least once per second.
    """

    have: copying.CopyPosition = copying.CopyPosition()
    behind: int = -1
    """The number of log entries that the copy lacks, or -1 until the copy has received the initial state."""
    whole: bool = False
    """Whether the copy is complete on the server's disk, so that the new group can start there."""
    trouble: str = ""
    rejoins: bool = False
    """Whether the server is a member already, and asks only for what it needs to start with an empty disk."""


class CopyRefused(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """A message that tells a server that this coordinator will not send it a copy of the store now."""

    reason: str


class EtcdStoreNotice(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """A message that tells a new coordinator server that the store is in etcd, so there is nothing to copy. The
    message is secret: it contains the etcd credentials, and the authority keys encrypted to that server.
    """

    etcd: access.Access
    authority: bytes


class LateJoin(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """A message that tells a new store member that the new Raft group is already running. The member then starts
    empty and catches up from the other members.
    """

    members: tuple[str, ...]
    authority: bytes
    """The authority keys, encrypted to the server. The field is empty if the store has none for that server."""


class ArtifactList(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """A message that lists the digests and names of the artifacts that a new coordinator server must fetch. The
    message is sent only if there are such artifacts.
    """

    stored: tuple[tuple[str, str], ...]


Frame = (
    copying.BeginState | copying.StateChunk | copying.Entries | CopyRefused | EtcdStoreNotice | LateJoin | ArtifactList
)
FRAME = msgspec.msgpack.Decoder(Frame)
_PROGRESS_DECODER = msgspec.msgpack.Decoder(CopyProgress)


class ReceivedProgress(msgspec.Struct, frozen=True):
    """The latest progress report from a server that is copying the store, and the time at which the report arrived."""

    said: CopyProgress
    heard: float


class CopySource(Protocol):
    """A source from which other servers can copy the store: either the open store or the final state of a closed
    Raft group.
    """

    def source(self) -> copying.Source: ...

    async def wait_for_change(self) -> None: ...


class CopyServer:
    """Serves copies of the store from one coordinator. The stream router passes connections to `attend`."""

    def __init__(
        self,
        cluster: names.ClusterId,
        own: credentials.Credentials,
        clock: effects.Clock,
        gives: Callable[[], CopySource | None],
    ) -> None:
        """Create the service that sends copies of the store. `gives` returns the source of the copies, which is
        either the open store or the old Raft group's final state.
        """
        self._gives = gives
        self._probe_listener: probe.Listener | None = None
        self._open: set[anyio.CancelScope] = set()
        self.late: Callable[[names.ServerId], LateJoin | None] = _no_late_join
        self.external: Callable[[names.ServerId], Awaitable[EtcdStoreNotice]] | None = None
        self.rejoin: Callable[[peers.PeerIdentity], Awaitable[Frame]] | None = None
        self.artifacts: Callable[[], tuple[tuple[str, str], ...]] = tuple
        self.active = False
        self.reads: Reads = _read_no_key
        """The function that reads keys from the running store."""
        self._cluster = cluster
        self._own = own
        self._clock = clock
        self._taking: dict[names.ServerId, ReceivedProgress] = {}

    def progress_of(self, server: names.ServerId) -> CopyProgress | None:
        """Return the latest progress report of a server that is copying the store, or None if the server has not
        reported recently.
        """
        known = self._taking.get(server)
        return None if known is None or known.heard + REPORT_MAX_AGE_S < self._clock.monotonic() else known.said

    async def accept_probes(self, address: str) -> None:
        """Listen on the Raft port, so that future members can check that they can reach this server. This is only
        needed for a single-member store, which does not listen on that port itself. Raises `UnreachableError` if
        the port cannot be opened.
        """
        copy_source = self._gives()
        if self._probe_listener is None and copy_source is not None and len(copy_source.source().members) == 1:
            self._probe_listener = await probe.listen(address, limits.PORT_RAFT, self._own)

    def stop_probe_listener(self) -> None:
        """Stop listening for connectivity checks on the Raft port, so that the store member can use the port."""
        if self._probe_listener is not None:
            self._probe_listener.close()
            self._probe_listener = None

    async def attend(self, connected: socket.socket, until: float) -> None:
        """Send a copy of the store to one connected server, until the server disconnects. Errors are logged, not
        raised.
        """
        with anyio.CancelScope() as scope:
            self._open.add(scope)
            try:
                await self._serve_connection(connected, until)
            finally:
                self._open.discard(scope)

    def disconnect_all(self) -> None:
        """Close the connections of all servers that are copying the store. The servers will reconnect."""
        for scope in tuple(self._open):
            scope.cancel()

    async def _serve_connection(self, connected: socket.socket, until: float) -> None:
        server = ""
        try:
            stream = await streams.accept(connected, until, self._own)
            server = stream.peer.server_id
            try:
                await self._send_copy(stream)
            finally:
                stream.close()
        except (OSError, errors.TiercastError, msgspec.MsgspecError) as problem:
            _LOG.info("stopped sending a copy of the store", server=server, reason=redaction.reason(problem))

    async def _send_copy(self, stream: streams.Stream) -> None:
        progress = _PROGRESS_DECODER.decode(await stream.receive())
        if progress.rejoins:
            response = await self.rejoin(stream.peer) if self.active and self.rejoin else CopyRefused(_PASSIVE)
            await stream.send(_encode(response))
            return
        late = self.late(stream.peer.server_id) if self.active else None
        problem = await self._denial_reason(stream.peer, is_late=late is not None)
        if problem:
            await stream.send(_encode(CopyRefused(problem)))
            return
        announced = self.artifacts()
        if announced:
            await stream.send(_encode(ArtifactList(announced)))
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._receive_progress, stream, progress)
                tasks.start_soon(self._announce_artifacts, stream, announced)
                if self.external is not None:
                    await stream.send(_encode(await self.external(stream.peer.server_id)))
                    await anyio.sleep_forever()
                if late is not None:
                    await stream.send(_encode(late))
                    await anyio.sleep_forever()
                await self._send_frames(stream, copying.CopySender(progress.have))
        except BaseExceptionGroup as several:
            raise several.exceptions[0] from None

    async def _announce_artifacts(self, stream: streams.Stream, announced: tuple[tuple[str, str], ...]) -> None:
        """Send the updated artifact list to a server that is copying the store, whenever an artifact is uploaded or
        removed.
        """
        while True:
            await anyio.sleep(BEAT_S / 4)
            if self.active and (stored := self.artifacts()) != announced:
                announced = stored
                await stream.send(_encode(ArtifactList(stored)))

    async def _receive_progress(self, stream: streams.Stream, progress: CopyProgress) -> None:
        server = stream.peer.server_id
        try:
            while True:
                self._taking[server] = ReceivedProgress(progress, self._clock.monotonic())
                progress = _PROGRESS_DECODER.decode(await stream.receive())
        finally:
            if not progress.whole:  # an incomplete copy is only in the memory of a process that may have ended
                self._taking.pop(server, None)

    async def _send_frames(self, stream: streams.Stream, giver: copying.CopySender) -> None:
        while (copy_source := self._gives()) is not None:
            source = copy_source.source()
            frame = giver.next_frame(source)
            if frame is not None:
                await stream.send(_encode(frame))
                continue
            with anyio.move_on_after(BEAT_S) as waited:
                await copy_source.wait_for_change()
            if waited.cancelled_caught:
                await stream.send(_encode(copying.Entries((), source.applied)))

    async def _denial_reason(self, peer: peers.PeerIdentity, *, is_late: bool) -> str:
        """Return why `peer` is not allowed to copy the store from this coordinator, or an empty string if it is
        allowed.
        """
        if self.external is not None or is_late:
            return await denial_reason(self.reads, self._cluster, peer) if self.active else _PASSIVE
        copy_source = self._gives()
        if copy_source is None:
            return "this server has no store to copy"
        state = copy_source.source().state
        if not self.active and not state.sealed:
            return _PASSIVE

        async def local(key: bytes) -> port.KeyValue | None:
            return state.keys.get(key)

        return await denial_reason(local, self._cluster, peer)


async def _read_no_key(_key: bytes) -> None:
    """Return None for every key. It is the default for `CopyServer.reads` while no store is open."""


def _no_late_join(_server: names.ServerId) -> None:
    """Return None for every server. It is the default for `CopyServer.late`, and means that no member joins late."""


async def denial_reason(reads: Reads, cluster: names.ClusterId, peer: peers.PeerIdentity) -> str:
    """Return why `peer` is not allowed to copy the store, or an empty string if it is allowed. `reads` reads a
    key from that store.
    """
    item, trust = await reads(keys.MOVE), await reads(keys.TRUST)
    admission_item = await reads(keys.admission(peer.server_id))
    if item is None or trust is None or admission_item is None:
        return NO_MOVE
    member_ids = moves.MOVE.decode(item.value).new_members
    if peer.server_id not in {member_id.server for member_id in member_ids}:
        return "the store is not moving to this server"
    ring = signing.Keyring.from_trusted_bundle(trust.value, cluster)
    signed = mirror.verify(admission_item.value, ring)
    if not isinstance(signed, mirror.SignedAdmission) or not signed.content.accepts_key(peer.key):
        return "this server's key does not match its membership record"
    return "this server is revoked" if peer.server_id in ring.revoked else ""


def _encode(frame: Frame) -> bytes:
    return msgspec.msgpack.encode(frame)
