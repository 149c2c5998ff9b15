"""Downloads an artifact by carrying out the network and disk operations that the state machine
`transfer.Download` requests.
"""

import collections
import contextlib
from collections.abc import Awaitable, Callable, Sequence
from typing import IO

import anyio
import anyio.to_thread
import msgspec

from tiercast import errors
from tiercast.common import endpoints
from tiercast_core import effects
from tiercast_core.artifacts import content, messages, pack, store, transfer, worker
from tiercast_core.hop import link, streams
from tiercast_core.host import logs

UNWRITTEN_S = 2.0
"""Small chunks are collected for this long, because the switch to a thread costs more than receiving one of them."""

_LOG = logs.Log("artifacts")

Address = streams.Address
Work = Callable[[store.Store, worker.Task], Awaitable[content.Summary]]


class ArtifactSources(msgspec.Struct, frozen=True):
    """The addresses from which a process can currently fetch artifacts, and the membership record that authorizes
    its requests.
    """

    admission: bytes
    preferred: Sequence[Address]
    fallback: Sequence[Address] = ()
    is_relay: bool = False


class DownloadEnv(msgspec.Struct, frozen=True):
    """The credentials, addresses and clock with which a process connects to the servers that supply its artifacts."""

    own: link.LocalCredentials
    local_address: str | None
    route: Callable[[], ArtifactSources]
    clock: effects.Clock


async def connect(uplink: DownloadEnv, address: Address) -> streams.Stream:
    """Open an artifact connection. Raises `UnreachableError` if the connection fails, and `IdentityError` if the
    peer does not belong to this cluster.
    """
    try:
        stream = await streams.dial(*address, uplink.own, uplink.local_address, streams.ARTIFACTS)
    except errors.UnreachableError as error:
        raise errors.UnreachableError(f"cannot connect to {endpoints.Endpoint(*address)}") from error
    try:
        route = uplink.route()
        await send(stream, messages.Hello(route.admission, route.is_relay))
    except BaseException:
        stream.close()
        raise
    return stream


async def send(stream: streams.Stream, message: messages.Message) -> None:
    """Encode and send a message. Raises `UnreachableError` if the connection fails."""
    await stream.send(msgspec.msgpack.encode(message))


async def receive(stream: streams.Stream) -> messages.Response:
    """Receive and decode a response. Raises `UnreachableError` if the connection fails, or `ProtocolError` if the
    response is invalid.
    """
    try:
        response: messages.Response = messages.RESPONSE.decode(await stream.receive())
    except msgspec.DecodeError as error:
        raise errors.ProtocolError("the response to an artifact request cannot be read") from error
    return response


class Download:
    """The download of one artifact, from the first connection until the artifact is stored."""

    def __init__(self, artifacts: store.Store, uplink: DownloadEnv, work: Work, want: messages.ArtifactRequest) -> None:
        self.machine = transfer.Download(want, uplink.clock.monotonic())
        self._store = artifacts
        self._uplink = uplink
        self._work = work
        self._want = want
        self._stream: streams.Stream | None = None
        self._file: IO[bytes] | None = None
        self._preferred: Sequence[Address] | None = None
        self._first_source = 0
        """The number of the attempt (`Dial.source`) at which the preferred sources last changed."""
        self._received_bytes = 0
        self._unwritten = bytearray()
        self._write_at = 0.0
        self._logged = ""

    async def run(self) -> None:
        """Download the artifact, retrying until it is stored or the task is cancelled."""
        outputs = collections.deque(self.machine.begin())
        try:
            while not self.machine.done:
                output = outputs.popleft() if outputs else None
                if isinstance(output, transfer.Dial) and self._store.has(self._want.digest):
                    return  # it was uploaded or restored in the meantime
                event = await self._attempt(output)
                if event is None:
                    continue
                if isinstance(event, transfer.Failed):
                    outputs.clear()
                outputs += self.machine.handle(event, self._uplink.clock.monotonic())
                self._log_problem()
        finally:
            self._close()

    async def _attempt(self, output: transfer.Output | None) -> transfer.Input | None:
        try:
            return await self._perform(output)
        except (errors.UnreachableError, errors.ProtocolError, errors.IdentityError) as error:
            return transfer.Failed(transfer.UNREACHABLE, error.message)
        except (errors.TiercastError, OSError) as error:
            problem = worker.translate_os_error(error) if isinstance(error, OSError) else error
            if isinstance(problem, pack.DamagedPackError | pack.DamagedBaseError):
                return transfer.Failed(problem.code, problem.message)
            is_full = isinstance(problem, errors.NoSpaceError)
            return transfer.Failed("disk_full" if is_full else "cannot_write", problem.message)

    async def _perform(self, output: transfer.Output | None) -> transfer.Input | None:
        match output:
            case transfer.Dial():
                await self._dial(output)
                return transfer.Connected()
            case transfer.Open(offer):
                return transfer.Opened(await anyio.to_thread.run_sync(self._open, offer))
            case transfer.Append(data):
                await self._append(data)
                return None
            case transfer.Install(offer):
                await self._install(offer)
                return transfer.Installed()
            case _:
                assert self._stream is not None
                if output is None:
                    return self._unless_parent_changed(await receive(self._stream))
                await send(self._stream, output)
                return None

    async def _dial(self, dial: transfer.Dial) -> None:
        self._close()
        await anyio.sleep(dial.delay_s)
        route = self._uplink.route()
        addresses = [*route.preferred, *(route.fallback if dial.bypass or not route.preferred else ())]
        if not addresses:
            raise errors.UnreachableError("there is no other server from which to download the artifact")
        if route.preferred != self._preferred or dial.source < self._first_source:
            self._preferred, self._first_source = route.preferred, dial.source
        source = dial.source - self._first_source
        self._stream = await connect(self._uplink, addresses[source % len(addresses)])

    def _unless_parent_changed(self, response: messages.Response) -> messages.Response:
        """Return the response. Raises `UnreachableError` if the source is stalled and this process has moved to
        another parent since it connected, as it does when a site relay has lost its line.
        """
        is_stalled = isinstance(response, messages.Waiting) and response.progress.problem
        if is_stalled and self._uplink.route().preferred != self._preferred:
            raise errors.UnreachableError("the download is moving to another parent")
        return response

    def _open(self, offer: messages.Offer) -> int:
        self._store.create()
        path = self._store.partial(offer.pack_id)
        self._file = path.open("ab")
        if self._file.tell() > offer.size:
            self._file.truncate(0)
        size = path.stat().st_size
        store.check_space(self._store.root, offer.size - size)
        return size

    async def _append(self, data: bytes) -> None:
        self._unwritten += data
        self._received_bytes += len(data)
        now = self._uplink.clock.monotonic()
        if len(self._unwritten) >= messages.CHUNK_BYTES or now >= self._write_at:
            self._write_at = now + UNWRITTEN_S
            await anyio.to_thread.run_sync(self._write)

    def _write(self) -> None:
        assert self._file is not None
        data, self._unwritten = self._unwritten, bytearray()
        self._file.write(data)
        self._file.flush()

    async def _install(self, offer: messages.Offer) -> None:
        await anyio.to_thread.run_sync(self._write)
        self._close()
        want, path = self._want, self._store.partial(offer.pack_id)
        try:
            await self._work(self._store, worker.Task("import", want.digest, pack_id=offer.pack_id, name=want.name))
        except pack.DamagedPackError, pack.DamagedBaseError:
            path.unlink(missing_ok=True)
            raise
        if self._store.read_only:  # a server agent forwards no artifacts
            path.unlink(missing_ok=True)
        else:
            path.replace(self._store.pack(want.digest, offer.base))
        _LOG.info(
            "downloaded an artifact",
            artifact=want.name,
            received_bytes=self._received_bytes,
            delta=bool(offer.base),
        )

    def _log_problem(self) -> None:
        problem = self.machine.progress.problem
        if problem and problem != self._logged:
            self._logged = problem
            _LOG.warning("the download of an artifact is delayed", artifact=self._want.name, reason=problem)

    def _close(self) -> None:
        if self._stream is not None:
            self._stream.close()
        if self._file is not None:
            with contextlib.suppress(OSError), self._file:  # the download resumes from the size of the file
                self._write()
        self._stream, self._file = None, None
