"""Keeps sending the last configuration to the servers while the store moves to new members.

The new members need that configuration, because it tells them to run the coordinator. The former coordinator
therefore keeps sending it until a coordinator on a new member is the leader. During the move, the former
coordinator sends only objects that were signed earlier. It changes nothing and rejects every request.
"""

from collections.abc import Callable, Iterable

import anyio
import msgspec

from coordinator.releases.revisions import drafts
from coordinator.state import membership, state
from tiercast import errors
from tiercast.common import limits
from tiercast_core import effects, names
from tiercast_core.propagation import coordinator_probe, master
from tiercast_core.propagation.parent import requests
from tiercast_core.propagation.transfer import encoding

COME_BACK_S = limits.SILENT_S  # children of a MIC that has ended dial again within two seconds
POLL_INTERVAL_S = 0.02

_MOVES = errors.NoCoordinatorError("the coordinator is moving to another server", hint="try again in a few seconds")


class HandoverServer:
    """Serves the last configuration to the connected servers and relays while the store moves to new members."""

    def __init__(
        self, cluster: names.ClusterId, server: names.ServerId, past: state.State, clock: effects.Clock
    ) -> None:
        bodies = encoding.BodyCache()
        bodies.add(past.content.digest, past.body)
        targets = membership.target_servers(past.content, past.expanded)
        served = master.ServedState(past.content, past.expanded, past.rollout, targets)
        self.machine = master.Master(cluster, server, served, bodies)
        self.machine.probed_state = coordinator_probe.State.STANDBY  # the new members may never start
        self._served = served
        self._clock = clock
        self._act: Callable[[Iterable[object]], None] = _expect_no_outputs
        self._drained = anyio.Event()
        self.expected: frozenset[names.ServerId] = frozenset()
        """The servers whose site relays were connected when the coordinator stepped down. These relays must
        reconnect once more to learn the new coordinator's address.
        """

    def attach(self, act: Callable[[Iterable[object]], None]) -> None:
        """Start serving the configuration. `act` is the driver's callback, which carries out the outputs of the
        state machine.
        """
        self._act = act
        act(self.machine.serve(self._served, self._clock.monotonic()))

    def perform(self, output: object) -> None:
        """Handle an output of the propagation state machine that the connection driver does not handle itself.
        Every request gets an error that says that the coordinator is moving.
        """
        match output:
            case requests.RequestReceived(link, number):
                now = self._clock.monotonic()
                answer = msgspec.json.encode(drafts.problem(_MOVES))
                self._act(self.machine.answer(link, number, _MOVES.code, answer, now))
            case master.Drained():
                self._drained.set()
            case _:
                pass  # the next MIC sees it too

    async def drain(self) -> None:
        """Wait up to `COME_BACK_S` seconds for the previously connected site relays to reconnect. Then wait up to
        `limits.DRAIN_S` seconds for every connected server to accept the configuration.
        """
        missing = set(self.expected)
        with anyio.move_on_after(COME_BACK_S):
            while missing := missing - self._relays_with_document():  # noqa: ASYNC110 the state machine has no event for it
                await anyio.sleep(POLL_INTERVAL_S)
        self._act(self.machine.drain(self._clock.monotonic()))
        with anyio.move_on_after(limits.DRAIN_S):
            await self._drained.wait()

    def _relays_with_document(self) -> frozenset[names.ServerId]:
        """Return the server ids of the connected site relays that already have the active document."""
        children, digest = self.machine.publisher.children.values(), self._served.content.digest
        return frozenset(child.peer for child in children if child.holds == digest)


def _expect_no_outputs(outputs: Iterable[object]) -> None:
    assert not tuple(outputs)
