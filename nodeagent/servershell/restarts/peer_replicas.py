"""Asks the other servers of a site about their replicas, over the service `streams.REPLICAS`.

A site relay sees only the servers that are connected to it, and the coordinator normally watches the others. While a
site with several relays is offline, a server therefore asks its peers itself and passes their responses to its relay.
A server that cannot reach any relay decides from those responses alone.
"""

import contextlib
import socket
from collections.abc import Callable, Sequence

import anyio
import msgspec

from coordinator import errors, limits, names
from coordinator.hop import driver, link, streams
from coordinator.propagation import role_states
from coordinator.propagation.parent import restart_permits
from coordinator.propagation.protocol import messages

RESPONSE_S = 3.0  # a server on the same network that takes longer counts as offline
_PROBLEMS = (OSError, EOFError, errors.TiercastError, msgspec.DecodeError)


class Report(msgspec.Struct, frozen=True, array_like=True):
    """The state of a server's roles, which the server sends as soon as a peer has connected."""

    not_ready: frozenset[names.RoleName] | None
    """The roles that are not ready, or None if no role is known to be ready."""
    is_due: bool
    """Whether the server waits only for its turn or for other replicas."""


_REPORT = msgspec.msgpack.Decoder(Report)


class Listener:
    """Sends this server's report to each server of the system that asks for it."""

    def __init__(self, own: link.Own, ack: Callable[[], messages.AckState | None]) -> None:
        self._own, self._ack = own, ack

    async def attend(self, connected: socket.socket, until: float) -> None:
        """Serve one connection. The handshake must be complete by `until`, a time on the event loop's clock."""
        with contextlib.suppress(*_PROBLEMS):
            stream = await streams.accept(connected, until, self._own, streams.REPLICAS)
            with contextlib.closing(stream):
                ack = self._ack()
                is_due = ack is not None and ack.code in {messages.TURN_PENDING, messages.REPLICAS_DOWN}
                await stream.send(
                    msgspec.msgpack.encode(
                        Report(None if ack is None else role_states.not_ready(ack), is_due)
                    )
                )


async def ask(env: driver.DriverEnv, peers: Sequence[restart_permits.Peer]) -> dict[names.RoleName, bool]:
    """Return whether each replica is up and stays up. The replicas of a server that does not respond are left out."""
    result: dict[names.RoleName, bool] = {}
    with anyio.move_on_after(RESPONSE_S):
        async with anyio.create_task_group() as tasks:
            for peer in peers:
                tasks.start_soon(_ask_one, env, peer, result)
    return result


async def _ask_one(
    env: driver.DriverEnv, peer: restart_permits.Peer, result: dict[names.RoleName, bool]
) -> None:
    assert env.own is not None
    with contextlib.suppress(*_PROBLEMS):
        stream = await streams.dial(
            peer.address, limits.PORT_SHELL, env.own, env.local_address, streams.REPLICAS
        )
        with contextlib.closing(stream):
            report = _REPORT.decode(await stream.receive())
        down = (
            peer.roles
            if report.not_ready is None or (report.is_due and peer.goes_first)
            else report.not_ready
        )
        result.update((role, role not in down) for role in peer.roles)
