"""Keeps sending the last configuration to servers while the store moves to new members, until a coordinator on
one of those members is the leader.

Without this, the new members' servers would never learn that they must run the coordinator. The module sends only
objects that were signed earlier. It changes nothing and rejects every request.
"""

from collections.abc import Callable, Iterable

import anyio
import msgspec

from coordinator import effects, errors, limits, names
from coordinator.mic.config import drafts
from coordinator.mic.state import membership, state
from coordinator.propagation import master
from coordinator.propagation.parent import requests
from coordinator.propagation.transfer import encoding

COME_BACK_S = limits.SILENT_S  # children of a MIC that has ended dial again within two seconds
LOOK_S = 0.02

_MOVES = errors.NoCoordinatorError(
    "the coordinator is moving to another server", hint="try again in a few seconds"
)


class PassingOn:
    """The state machine that serves the last configuration, together with the handling of its outputs."""

    def __init__(
        self, cluster: names.ClusterId, server: names.ServerId, past: state.State, clock: effects.Clock
    ) -> None:
        shelf = encoding.BodyCache()
        shelf.add(past.content.digest, past.body)
        asked = membership.asked(past.content, past.expanded)
        served = master.Served(past.content, past.expanded, past.rollout, asked)
        self.machine = master.Master(cluster, server, served, shelf)
        self._served = served
        self._clock = clock
        self._act: Callable[[Iterable[object]], None] = _nowhere
        self._drained = anyio.Event()
        self.expected: frozenset[names.ServerId] = frozenset()
        """The servers whose site relays were connected to the previous coordinator. Their sites learn the new
        coordinator's address here.
        """

    def attach(self, act: Callable[[Iterable[object]], None]) -> None:
        """Send the machine's outputs to `act`."""
        self._act = act
        act(self.machine.serve(self._served, self._clock.monotonic()))

    def perform(self, output: object) -> None:
        """Carry out an output of the state machine that does not concern connections."""
        match output:
            case requests.Asked(link, number):
                now = self._clock.monotonic()
                answer = msgspec.json.encode(drafts.problem(_MOVES))
                self._act(self.machine.answer(link, number, _MOVES.code, answer, now))
            case master.Drained():
                self._drained.set()
            case _:
                pass  # the next MIC sees it too

    async def drain(self) -> None:
        """Wait until every connected server has accepted the configuration (at most `limits.DRAIN_S`) and the
        expected servers have connected (at most `COME_BACK_S`).
        """
        missing = set(self.expected)
        with anyio.move_on_after(COME_BACK_S):
            while missing := missing - self._informed():  # noqa: ASYNC110 the state machine has no event for it
                await anyio.sleep(LOOK_S)
        self._act(self.machine.drain(self._clock.monotonic()))
        with anyio.move_on_after(limits.DRAIN_S):
            await self._drained.wait()

    def _informed(self) -> frozenset[names.ServerId]:
        """Return the servers of the connected site relays that have the document."""
        children, digest = self.machine.publisher.children.values(), self._served.content.digest
        return frozenset(child.peer for child in children if child.holds == digest)


def _nowhere(outputs: Iterable[object]) -> None:
    assert not tuple(outputs)
