"""Sends a release of Tiercast to a machine that has only Python and a join token.

The client sends one line, `install/1 ID TICKET`, and receives a script. The script repeats the line with an offset, and
receives the index and the files of the release as one stream of compressed frames. The connection needs no TLS: a
release is public, the client verifies every byte, and the ticket permits nothing but this download.

Invariants:

- Nothing is sent before the coordinator has accepted the ticket.
- At most `ROOM` connections are served, each source address is rate-limited, and a connection holds one block.
"""

import asyncio
import re
import socket
from collections.abc import Awaitable, Callable

import anyio
import anyio.to_thread
import msgspec

from tiercast import errors
from tiercast.common import limits, redaction
from tiercast_core.artifacts import messages
from tiercast_core.hop import enrollment, site_lines, streams
from tiercast_core.hop.artifacts import artifact_cache, install_blocks, service
from tiercast_core.host import logs
from tiercast_core.propagation.protocol import join_messages
from tiercast_core.support import pacing, rate_limit
from tiercast_core.trust import connection_limit

ROOM = 32  # enough for the machines of several sites; further machines retry
PIECE_BYTES = 16 * 1024  # the other transfers on a limited uplink wait for one piece
DATA, WAITING, REJECTED, UNAVAILABLE = b"D", b"W", b"R", b"U"
_REQUEST = re.compile(rb"([0-9a-f]{12}) ([0-9a-f]{64})(?: ([0-9]{1,12}))?\n")
_FINAL = frozenset({errors.UnauthenticatedError.code, errors.NotAllowedError.code, errors.NotFoundError.code})

_LOG = logs.Log("install")


class Service:
    """Serves the downloads of new machines on one listening port."""

    def __init__(
        self,
        artifacts: artifact_cache.ArtifactCache,
        ask: enrollment.Ask,
        *,
        is_relay: bool,
        pace: Callable[[int], Awaitable[None]] | None = None,
        lines: Callable[[], site_lines.SiteBudgets] | None = None,
    ) -> None:
        """Create the service. `ask` relays a request to the coordinator. At a coordinator, `pace` waits until the
        uplink may carry a number of bytes, and `lines` returns the budgets of the sites.
        """
        self._pace, self._lines = pace, lines
        self._cache, self._ask, self._is_relay = artifacts, ask, is_relay
        self._sources = rate_limit.Buckets(enrollment.SOURCES)
        self._quiet = connection_limit.PendingConnections(enrollment.ROOM)
        self._serving = 0
        self._blocks: install_blocks.ReleaseBlockStream | None = None

    async def attend(self, connected: socket.socket, until: float) -> None:
        """Serve one connection until it ends. Errors are logged, not raised."""
        try:
            source = str(connected.getpeername()[0])
            group, now = connection_limit.client_key(source), self._cache.uplink.clock.monotonic()
            if not self._sources.try_acquire(group, enrollment.PACE, now):
                return
            place = self._quiet.register(group, lambda: connection_limit.shut_down(connected))
            try:
                async with asyncio.timeout_at(until):
                    request = await _read_request(connected)
            finally:
                self._quiet.unregister(place)
            if self._serving < ROOM:
                self._serving += 1
                try:
                    await self._serve(connected, source, request)
                finally:
                    self._serving -= 1
        except (OSError, errors.TiercastError, msgspec.DecodeError) as error:
            _LOG.info("the download of a new machine ended", reason=redaction.reason(error))

    async def _serve(self, connected: socket.socket, source: str, request: re.Match[bytes]) -> None:
        body = msgspec.json.encode(messages.InstallRequest(request[1].decode(), request[2].decode()))
        async with asyncio.timeout(enrollment.ANSWER_S):
            code, data = await self._ask(join_messages.encode(join_messages.RelayedRequest(source, body)))
        if code:
            kind = REJECTED if code in _FINAL and data else UNAVAILABLE
            await _send(connected, _problem(data) if request[3] is None else _frame(kind, _problem(data)))
            return
        permit = msgspec.json.decode(data, type=messages.InstallPermit)
        if request[3] is None:
            await _send(connected, permit.script)
            return
        _LOG.info("sending a release to a new machine", source=source, release=permit.name)
        while not self._cache.store.has(permit.digest):
            job = self._cache.fetch(permit.digest, permit.name, service.DEMAND_S)
            await anyio.sleep(service.WAITING_S)
            if problem := job.error.message if job.error else job.progress.failure and job.progress.problem:
                await _send(connected, _frame(UNAVAILABLE, problem.encode()))
                return
            await _send(connected, _frame(WAITING, b""))
        store = self._cache.store
        if self._blocks is None or self._blocks.folder != store.files(permit.digest):
            level = 1 if self._is_relay else 6  # the clients of a relay are on its own network
            self._blocks = install_blocks.ReleaseBlockStream(store.files(permit.digest), store.scratch, level)
        blocks = self._blocks.iter_from(int(request[3]))
        while block := await anyio.to_thread.run_sync(next, blocks, b""):
            await self._send_paced(connected, permit, _frame(DATA, block))

    async def _send_paced(self, connected: socket.socket, permit: messages.InstallPermit, frame: bytes) -> None:
        limit = None if self._lines is None else permit.bytes_per_s
        size_bytes = PIECE_BYTES if limit is None else min(PIECE_BYTES, int(limit * pacing.PIECE_S))
        for start in range(0, len(frame), size_bytes):
            data = frame[start : start + size_bytes]
            if self._lines is not None:
                piece = pacing.PendingChunk(pacing.TrafficKind.ARTIFACTS, len(data))
                await self._lines().wait(permit.site, site_lines.Direction.TO_SITE, piece, limit)
            if self._pace is not None:
                await self._pace(len(data))
            await _send(connected, data)


async def _read_request(connected: socket.socket) -> re.Match[bytes]:
    await streams.read_preface(connected, streams.INSTALL)
    line = b""
    while not line.endswith(b"\n") and len(line) < streams.INSTALL.message_bytes:
        if not (piece := await asyncio.get_running_loop().sock_recv(connected, streams.INSTALL.message_bytes)):
            break
        line += piece
    if (request := _REQUEST.fullmatch(line)) is None:
        raise errors.ProtocolError("the client sent an invalid request for a release")
    return request


def _problem(data: bytes) -> bytes:
    problem = msgspec.json.decode(data, type=join_messages.Problem) if data.startswith(b"{") else None
    if problem is None:
        return b"the active coordinator cannot be reached through this address"
    return "; ".join(filter(None, (problem.detail, problem.hint)))[: limits.DETAIL_CHARACTERS].encode()


def _frame(kind: bytes, data: bytes) -> bytes:
    return kind + len(data).to_bytes(streams.HEADER_BYTES, "big") + data


async def _send(connected: socket.socket, data: bytes) -> None:
    async with asyncio.timeout(streams.INSTALL.silent_s):
        await asyncio.get_running_loop().sock_sendall(connected, data)
