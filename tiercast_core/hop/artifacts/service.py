"""Sends artifacts to other servers. The coordinators and the site relays run this service on their usual ports.

Invariants:

- A client must be a server of this cluster with a valid certificate and membership record.
- A client receives only the artifacts that the policy grants it.
- A connection keeps at most one chunk in memory.
"""

import functools
import os
import socket
from collections.abc import Awaitable, Callable
from typing import IO

import anyio
import anyio.to_thread
import msgspec

from tiercast import errors
from tiercast.common import redaction
from tiercast_core import names
from tiercast_core.artifacts import admission, messages, pack, store
from tiercast_core.hop import site_lines, streams
from tiercast_core.hop.artifacts import artifact_cache, download, turns
from tiercast_core.host import logs
from tiercast_core.propagation import mirror
from tiercast_core.propagation.protocol import objects
from tiercast_core.support import pacing

WAITING_S = 1.0
DEMAND_S = 30.0  # a fetch continues this long after the last server has stopped waiting for it
QUEUED_S = 5.0  # between two messages to a client in the queue, which gives up after 15 s of silence
UNQUEUED_BYTES = 32 * 1024  # such a pack costs the uplink little more than waiting for a turn does

_QUEUED = messages.Waiting(messages.Progress(is_queued=True))
_URGENT = admission.Rank(stage=-1)
_LOG = logs.Log("artifacts")


class DownloadTerms(msgspec.Struct, frozen=True):
    """The conditions, such as the bandwidth limit, under which one client may download artifacts."""

    bytes_per_s: float | None = None
    """The bandwidth limit in bytes per second, which all servers of the client's site share, or None for no limit."""
    may_replicate: bool = False
    uses_uplink: bool = False
    """Whether the client is at another site than the coordinator, so that it takes turns with other sites."""


async def _allow_all(_client: objects.Admission, _digest: str) -> bool:
    return True


async def _allow_none(_client: objects.Admission, _digest: str) -> bool:
    return False


class Policy(msgspec.Struct, frozen=True):
    """The settings of the artifact service that differ between a coordinator and a site relay."""

    content: Callable[[], Awaitable[mirror.Content]]
    """Returns the newest trust bundle and membership records."""
    terms: Callable[[objects.Admission], DownloadTerms] = lambda _client: DownloadTerms()
    fetches_on_demand: bool = False
    serves_unassigned: Callable[[names.ServerId], bool] = lambda _server: False
    serves_site: Callable[[objects.Admission, str], Awaitable[bool]] = _allow_all
    """Returns whether the client's site may have the artifact with this digest."""
    rank: Callable[[objects.Admission, str], admission.Rank] = lambda _client, _digest: admission.Rank()
    """Returns how soon the client's site needs the artifact with this digest."""
    uplink_bytes_per_s: Callable[[], float | None] = lambda: None
    """Returns the limit for all transfers to other sites together."""
    uplink: Callable[[], pacing.Pacer | None] = lambda: None
    """Returns the schedule of the uplink, if the service has to share it with other senders."""
    lines: Callable[[], site_lines.SiteBudgets | None] = lambda: None
    """Returns the budgets of the sites, if the service has to share them with other senders."""
    is_urgent: Callable[[objects.Admission, str], Awaitable[bool]] = _allow_none
    """Returns whether the client's site needs the artifact with this digest for an urgent change."""


class Service:
    """Serves artifact downloads to the servers that connect to one listening port."""

    def __init__(self, artifacts: artifact_cache.ArtifactCache, policy: Policy) -> None:
        self._cache = artifacts
        self._policy = policy
        self._scopes: set[anyio.CancelScope] = set()
        self._lines = site_lines.SiteBudgets()
        self._uplink = pacing.SharedUplinkSchedule()
        self._turns = turns.TransferQueue(artifacts.spawn, policy.uplink_bytes_per_s)

    def close_connections(self) -> None:
        """Close all artifact connections. The clients will reconnect and resume their downloads."""
        for scope in tuple(self._scopes):
            scope.cancel()

    async def attend(self, connected: socket.socket, until: float) -> None:
        """Serve one connection until it ends. Errors are logged, not raised."""
        with anyio.CancelScope() as scope:
            self._scopes.add(scope)
            try:
                stream = await streams.accept(connected, until, self._cache.uplink.own, streams.ARTIFACTS)
                try:
                    await self._serve(stream)
                finally:
                    stream.close()
            except (OSError, errors.TiercastError, msgspec.DecodeError) as error:
                _LOG.debug("an artifact connection ended", reason=redaction.reason(error))
            finally:
                self._scopes.discard(scope)

    async def _authorize_client(self, stream: streams.Stream, hello: messages.Request) -> objects.Admission:
        """Authorize a client of the artifact service, and return its membership record. Raises `NotAllowedError` if
        the client is not authorized.
        """
        if not isinstance(hello, messages.Hello):
            raise errors.NotAllowedError("the client did not send its membership record")
        is_expected = self._policy.serves_unassigned(stream.peer.server_id)
        return streams.authorize(
            await self._policy.content(), stream.peer, hello.admission, may_be_unassigned=is_expected
        )

    async def _check_site_needs_artifact(
        self, hello: messages.Request, client: objects.Admission, want: messages.ArtifactRequest
    ) -> None:
        """Raise `NotAllowedError` unless the client's site needs the artifact. A present or future coordinator keeps
        every artifact.
        """
        policy, is_relay = self._policy, isinstance(hello, messages.Hello) and hello.is_relay
        is_coordinator = policy.terms(client).may_replicate or policy.serves_unassigned(client.server_id)
        if not ((is_coordinator and not is_relay) or await policy.serves_site(client, want.digest)):
            raise errors.NotAllowedError(f"the artifact {want.name} is not served to the site {client.site} here")

    async def _serve(self, stream: streams.Stream) -> None:
        hello, request = await _receive_request(stream), await _receive_request(stream)
        try:
            client = await self._authorize_client(stream, hello)
            match request:
                case messages.ArtifactRequest():
                    await self._check_site_needs_artifact(hello, client, request)
                    await self._send_pack(stream, client, request)
                case messages.StoreRequest(digest, name) if self._policy.terms(client).may_replicate:
                    store.touch(self._cache.store.folder(digest))
                    while not self._cache.store.has(digest):
                        await self._wait_for_job(stream, self._cache.fetch(digest, name, DEMAND_S))
                    await download.send(stream, messages.Stored())
                case _:
                    await download.send(
                        stream,
                        messages.Refused("the requesting server is not permitted to make this artifact request"),
                    )
        except (errors.NotAllowedError, errors.NotFoundError) as error:
            await download.send(stream, messages.Refused(error.message))
        await stream.receive()  # the client closes first, so that it gets the whole response

    async def _wait_for_job(self, stream: streams.Stream, job: artifact_cache.Job) -> bool:
        """Wait briefly for a background job, and return whether the job has ended. If the job is still running,
        send the client its progress. If the job has failed, send the client the error.
        """
        has_ended = await job.wait(QUEUED_S if job.progress.is_queued else WAITING_S)
        if has_ended and job.error is None:
            return True
        progress = job.progress
        if job.error is not None:
            failure = "disk_full" if isinstance(job.error, errors.NoSpaceError) else ""
            progress = messages.Progress(problem=job.error.message[:400], failure=failure)
        if progress.failure:
            where = "the site relay" if self._policy.fetches_on_demand else "the coordinator"
            progress = msgspec.structs.replace(progress, problem=f"at {where}: {progress.problem}")
        await download.send(stream, messages.Waiting(progress))
        await anyio.sleep(0 if job.error is None else WAITING_S)
        return has_ended

    async def _send_pack(
        self, stream: streams.Stream, client: objects.Admission, want: messages.ArtifactRequest
    ) -> None:
        base = await self._wait_for_pack(stream, want)
        path = self._cache.store.pack(want.digest, base)
        store.touch(path)
        with path.open("rb") as file, self._turns.slot() as turn:
            offer = messages.Offer(pack.read_pack_id(path), base, os.fstat(file.fileno()).st_size)
            terms, chunks = self._policy.terms(client), _ReadAheadBuffer(file)
            is_urgent = terms.uses_uplink and await self._policy.is_urgent(client, want.digest)
            traffic = pacing.TrafficKind.URGENT if is_urgent else pacing.TrafficKind.ARTIFACTS
            rank = functools.partial(self._rank, client, want.digest, is_urgent=is_urgent)
            # An upload waits for the other coordinators, so they do not queue.
            if terms.uses_uplink and not terms.may_replicate and offer.size > UNQUEUED_BYTES:
                self._turns.enqueue(turn, rank())
            else:
                turn.serve()
            if not turn.may_send:
                await download.send(stream, _QUEUED)
            await self._await_turn(stream, turn, rank)
            await download.send(stream, offer)
            while isinstance(request := await _receive_request(stream), messages.Read):
                await self._await_turn(stream, turn, rank)
                data = await chunks.read(request)
                await self._pace(stream, client, pacing.PendingChunk(traffic, len(data)))
                await download.send(stream, messages.Data(data))
                self._turns.record_sent(turn, len(data) if terms.uses_uplink else 0)
                if request.offset + request.length >= offer.size:
                    self._turns.leave(turn)  # the next transfer starts while this one drains

    def _rank(self, client: objects.Admission, digest: str, *, is_urgent: bool) -> admission.Rank:
        return _URGENT if is_urgent else self._policy.rank(client, digest)

    async def _await_turn(
        self, stream: streams.Stream, turn: turns.TransferSlot, rank: Callable[[], admission.Rank]
    ) -> None:
        while not await turn.wait(QUEUED_S):
            await download.send(stream, _QUEUED)
            self._turns.enqueue(turn, rank())

    async def _wait_for_pack(self, stream: streams.Stream, want: messages.ArtifactRequest) -> str:
        """Wait until the requested artifact has been packed for transfer.

        If the pack is a patch, return the digest of its base version. If the pack contains the whole artifact,
        return an empty string. Raises `NotFoundError` if the artifact is not available.
        """
        artifacts, is_suspect = self._cache.store, want.suspect
        while True:
            base = next(filter(artifacts.has, want.bases), "")
            path = artifacts.pack(want.digest, base)
            if not artifacts.has(want.digest):
                if not self._policy.fetches_on_demand:
                    raise errors.NotFoundError(f"the coordinator has no intact copy of artifact {want.name}")
                await self._wait_for_job(stream, self._cache.fetch(want.digest, want.name, DEMAND_S))
            elif is_suspect or not path.exists() or path.stat().st_size <= pack.ID_BYTES:
                job, is_suspect = self._cache.pack(want.digest, base), False
                while not await self._wait_for_job(stream, job):
                    pass
            else:
                store.touch(artifacts.folder(want.digest))
                return base

    async def _pace(self, stream: streams.Stream, client: objects.Admission, piece: pacing.PendingChunk) -> None:
        """Wait until the limits of the client's site and of the uplink allow a piece to be sent."""
        terms, keep_alive = self._policy.terms(client), functools.partial(download.send, stream, _QUEUED)
        await self.lines().wait(client.site, site_lines.Direction.TO_SITE, piece, terms.bytes_per_s, keep_alive)
        if terms.uses_uplink:
            await self.pace_uplink(piece.size_bytes)

    def lines(self) -> site_lines.SiteBudgets:
        """Return the budgets of the sites."""
        return self._policy.lines() or self._lines

    async def pace_uplink(self, length: int) -> None:
        """Wait until the limit of the uplink allows `length` more bytes to be sent."""
        pacer = self._policy.uplink() or self._uplink
        if delay_s := pacer.reserve(length, self._policy.uplink_bytes_per_s(), anyio.current_time()):
            await anyio.sleep(delay_s)


async def _receive_request(stream: streams.Stream) -> messages.Request:
    request: messages.Request = messages.REQUEST.decode(await stream.receive())
    return request


class _ReadAheadBuffer:
    """Reads a pack ahead of the requests, because the switch to a thread costs more than sending a small chunk."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._offset, self._data = 0, b""

    async def read(self, request: messages.Read) -> bytes:
        start = request.offset - self._offset
        if start < 0 or start + request.length > len(self._data):
            self._data = await anyio.to_thread.run_sync(
                os.pread, self._file.fileno(), messages.CHUNK_BYTES, request.offset
            )
            self._offset, start = request.offset, 0
        return self._data[start : start + request.length]
