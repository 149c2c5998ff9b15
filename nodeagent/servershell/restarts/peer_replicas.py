"""Asks the other servers of a site what they run, over the service `streams.REPLICAS`.

A site relay sees only the servers that are connected to it, and the coordinator normally watches the others. While a
site with several relays is offline, a server therefore asks its peers itself and passes their responses to its relay.
A server that cannot reach any relay decides from those responses alone. A server whose permit stays denied asks too,
because the replica that it waits for may have moved to another relay during its restart.

The same report tells the users of a rotated secret how far each of them is (`rotation`), and tells a new server which
revision its site runs (`joining`). After the report, a new server can request that revision, and any
server can ask to follow the state of this server's programs (`services.service_stream`), or for the turns of its
roles (`settings_turns`).
"""

import contextlib
import socket
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Literal, Protocol

import anyio
import msgspec

from nodeagent.servershell.restarts import rotation
from tiercast import errors
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import applications
from tiercast_core.hop import driver, link, streams
from tiercast_core.propagation import revision_package, role_states
from tiercast_core.propagation.parent import restart_permits
from tiercast_core.propagation.protocol import by_application, messages, restarts
from tiercast_core.support import dns_names
from tiercast_core.trust import peers as peers_

RESPONSE_S = 3.0  # a server on the same network that takes longer counts as offline
PIECE_BYTES = streams.REPLICAS.message_bytes // 2
PROBLEMS = (OSError, EOFError, errors.TiercastError, msgspec.DecodeError)


class State(msgspec.Struct, frozen=True, array_like=True):
    """The state of a server's roles, or of the roles of one application."""

    not_ready: frozenset[names.RoleName] | None
    """The roles that are not ready, or None if no role is known to be ready."""
    is_due: bool
    """Whether the server waits only for its turn or for other replicas."""
    serving: frozenset[names.RoleName] = frozenset()
    """The roles that serve with earlier parameters."""
    version: names.Version = names.NO_VERSION
    """The revision that the server runs."""
    is_waiting: bool = False
    """Whether the server waits to start a newer revision."""
    target: names.Serial = names.NO_SERIAL
    progress: rotation.Progress | None = None


class Report(State, frozen=True):
    """What a server sends as soon as a peer has connected."""

    applications: Mapping[str, State] = {}
    """The state of each application, if the server has several."""
    own_names: tuple[str, ...] = ()
    """The DNS names of the server in lower case, by which a peer notices that an outdated DNS answer has misled it."""

    def state_for(self, application: str) -> State:
        """Return the state of an application, or of the whole server if `application` is empty. Only the state of the
        whole server is sent with the calls, although they concern every application.
        """
        default = self.applications.get(applications.DEFAULT, self)
        state = self.applications.get(application, default) if application else self
        if state.progress is None or self.progress is None or not self.progress.calls:
            return state
        return msgspec.structs.replace(
            state, progress=msgspec.structs.replace(state.progress, calls=self.progress.calls)
        )


class PackageRequest(msgspec.Struct, frozen=True, array_like=True):
    """A new server's request for the revision that an application runs."""

    admission: bytes
    application: str = ""


type WatchRequest = dict[Literal["services", "turns"], bytes]
"""A request to follow this server's services, or for its roles' turns. The value is the sender's membership record."""
type Continuation = Callable[[streams.Stream, bytes], Awaitable[None]]
_REPORT = msgspec.msgpack.Decoder(Report)


class Agent(Protocol):
    """What the server agent tells its peers besides its ack."""

    @property
    def target(self) -> names.Serial:
        """The serial number of the server's newest target."""

    def progress(self) -> Mapping[str, rotation.Progress]:
        """Return how far each application is with rotated secrets. An empty name stands for the whole server."""

    def running_version(self, application: str) -> names.Version:
        """Return the revision that an application runs, or the oldest one of the server if the name is empty."""

    async def package(self, peer: peers_.PeerIdentity, admission: bytes, application: str) -> bytes:
        """Return an application's revision as a `revision_package`. Raises `NotAllowedError` if the peer may not have
        it.
        """


class Listener:
    """Sends this server's report to each server of the system that asks for it."""

    def __init__(
        self,
        own: link.LocalCredentials,
        ack: Callable[[], messages.AckState | None],
        agent: Agent | None = None,
        serve_watch: Continuation | None = None,
        addresses: Callable[[], Iterable[str]] = tuple,
        serve_turns: Continuation | None = None,
    ) -> None:
        self._serve_watch, self._serve_turns, self._addresses = serve_watch, serve_turns, addresses
        self._own, self._ack, self._agent = own, ack, agent

    async def attend(self, connected: socket.socket, until: float) -> None:
        """Serve one connection. The handshake must be complete by `until`, a time on the event loop's clock."""
        with contextlib.suppress(*PROBLEMS):
            stream = await streams.accept(connected, until, self._own, streams.REPLICAS)
            with contextlib.closing(stream):
                await stream.send(msgspec.msgpack.encode(self._report()))
                if self._agent is not None:
                    request = msgspec.msgpack.decode(await stream.receive(), type=PackageRequest | WatchRequest)
                    if isinstance(request, PackageRequest):
                        package = await self._agent.package(stream.peer, request.admission, request.application)
                        await send_pieces(stream, package)
                    elif "turns" in request and self._serve_turns is not None:
                        await self._serve_turns(stream, request["turns"])
                    elif self._serve_watch is not None:
                        await self._serve_watch(stream, request.get("services", b""))

    def _report(self) -> Report:
        ack, agent = self._ack(), self._agent
        states = {"": _of_ack(ack)}
        for name, progress in () if agent is None else agent.progress().items():
            assert agent is not None
            state = _of_ack(by_application.ack_for_applications(ack, (name,)) if ack and name else ack)
            # An ack can name a revision that the server has rejected, for example because its disk is full.
            states[name] = msgspec.structs.replace(
                state,
                version=agent.running_version(name),
                is_waiting=state.is_waiting or bool(progress.reason),
                target=agent.target,
                progress=progress,
            )
        own_names = tuple(address.lower() for address in self._addresses() if dns_names.is_name(address))
        return Report(*msgspec.structs.astuple(states.pop("")), applications=states, own_names=own_names)  # type: ignore[misc]  # the fields of `State`


def _of_ack(ack: messages.AckState | None) -> State:
    if ack is None:
        return State(None, is_due=False)
    is_due = ack.code in {messages.TURN_PENDING, messages.REPLICAS_DOWN}
    return State(
        role_states.unready_roles(ack),
        is_due and restarts.wait_reason(ack) not in {restarts.Reason.SECRET, restarts.Reason.CONFLICT},
        frozenset(role.role for role in ack.roles if role.serves),
        ack.version,
        ack.code in messages.DEFERRING,
    )


async def fetch_peer_states[Key](
    env: driver.DriverEnv, addresses: Mapping[Key, str], application: str = ""
) -> dict[Key, State]:
    """Return the state of an application, or of the whole server, on each server that responds."""
    result: dict[Key, State] = {}

    async def ask_one(key: Key) -> None:
        with contextlib.suppress(*PROBLEMS), contextlib.closing(await dial(env, addresses[key])) as stream:
            report = _REPORT.decode(await stream.receive())
            if not dns_names.is_name(addresses[key]) or addresses[key].lower() in report.own_names:
                result[key] = report.state_for(application)

    with anyio.move_on_after(RESPONSE_S):
        async with anyio.create_task_group() as tasks:
            for key in addresses:
                tasks.start_soon(ask_one, key)
    return result


async def query_replicas(
    env: driver.DriverEnv,
    peers: Sequence[restart_permits.Peer],
    *,
    counts_fallbacks: bool = False,
    application: str = "",
) -> dict[names.RoleName, bool]:
    """Return whether each replica is up and stays up. The replicas of a server that does not respond are left out."""
    result: dict[names.RoleName, bool] = {}
    for peer, report in (await fetch_peer_states(env, {peer: peer.address for peer in peers}, application)).items():
        if report.not_ready is None or (report.is_due and peer.goes_first):
            down = frozenset(peer.roles)
        else:
            down = report.not_ready - report.serving if counts_fallbacks else report.not_ready
        result.update((role, role not in down) for role in peer.roles)
    return result


async def fetch_progress(
    env: driver.DriverEnv, addresses: Mapping[names.ServerName, str], own: names.Serial, application: str = ""
) -> dict[names.ServerName, rotation.Progress]:
    """Return how far each partner is with a rotation. `own` is this server's target."""
    return {
        name: msgspec.structs.replace(report.progress, is_behind=report.progress.is_behind or report.target < own)
        for name, report in (await fetch_peer_states(env, addresses, application)).items()
        if report.progress is not None
    }


async def fetch_package(env: driver.DriverEnv, address: str, request: PackageRequest) -> bytes | None:
    """Return the revision that a server runs as a `revision_package`, or None if the server does not supply it."""
    return await fetch_pieces(env, address, request, revision_package.PACKAGE_BYTES)


async def send_pieces(stream: streams.Stream, data: bytes) -> None:
    """Send a response of any size. Ends with one of `PROBLEMS` when the client closes the connection."""
    for offset in range(0, len(data) + PIECE_BYTES, PIECE_BYTES):  # the last piece is empty
        await stream.send(data[offset : offset + PIECE_BYTES])
    await stream.receive()  # the client closes first, so that it gets the whole response


async def fetch_pieces(
    env: driver.DriverEnv, address: str, request: PackageRequest | WatchRequest, limit_bytes: int
) -> bytes | None:
    """Return the response to a request that follows the report, or None if there is none or it is too large."""
    with contextlib.suppress(*PROBLEMS), contextlib.closing(await dial(env, address)) as stream:
        await stream.receive()
        await stream.send(msgspec.msgpack.encode(request))
        data = bytearray()
        while len(data) <= limit_bytes:
            if not (piece := await stream.receive()):
                return bytes(data)
            data += piece
    return None


async def dial(env: driver.DriverEnv, address: str) -> streams.Stream:
    assert env.own is not None
    return await streams.dial(address, limits.PORT_SHELL, env.own, env.local_address, streams.REPLICAS)
