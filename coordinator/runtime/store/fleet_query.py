"""Asks running servers for their newest configuration and their membership record. The query connects to each
server in the same way as a downstream server would.

Invariants:

- The query changes nothing and saves nothing.
- The result contains only verified objects.
- A server that did not respond is missing from the result.
"""

import math
from collections.abc import Mapping, Sequence

import anyio
import msgspec

from coordinator.runtime import server_state
from tiercast.common import durations, limits, wording
from tiercast_core import effects, names
from tiercast_core.hop import driver
from tiercast_core.propagation import mirror
from tiercast_core.propagation.child import object_verifier, subscriber
from tiercast_core.propagation.protocol import events, messages
from tiercast_core.propagation.transfer import encoding

ANSWER_S = 15.0  # connection, handshake and a large document over a slow line
AT_ONCE = 64


class QueryResult(msgspec.Struct, frozen=True):
    """The configuration and membership record that one queried server returned. The server's name comes from its
    membership record.
    """

    server: names.ServerName
    content: mirror.Content
    body: bytes | None
    admission: mirror.SignedAdmission
    """The server's own membership record."""


class QueryTarget(msgspec.Struct, frozen=True):
    """The name and address of a server to query. The name may be empty, in which case it is taken from the
    server's response.
    """

    server: names.ServerName
    address: str
    port: int = limits.PORT_SHELL

    @property
    def label(self) -> str:
        return self.server or self.address


def progress_message(places: Sequence[QueryTarget]) -> str:
    """Return the progress message to show while the servers in `places` are being queried."""
    listing = wording.listing(place.label for place in places)
    longest_s = math.ceil(len(places) / AT_ONCE) * ANSWER_S
    return f"querying {listing}; this takes at most {durations.format_duration(longest_s)}"


class _RecordingSubscriber:
    """A wrapper around a subscriber that records the membership record of the queried server."""

    def __init__(self, machine: subscriber.Subscriber) -> None:
        self.machine = machine
        self.shown = b""

    @property
    def deadline(self) -> float:
        return self.machine.deadline

    def handle(self, event: events.Input, now: float) -> tuple[object, ...]:
        outputs = self.machine.handle(event, now)
        linked = any(isinstance(output, subscriber.ParentConnected) for output in outputs)
        if linked and isinstance(event, events.FrameReceived) and isinstance(event.frame, messages.Welcome):
            self.shown = event.frame.admission
        return outputs

    def drained(self, _link: names.LinkId, _now: float) -> tuple[object, ...]:
        return ()


async def query_servers(
    local_state: server_state.ServerState,
    clock: effects.Clock,
    random: effects.Random,
    places: Sequence[QueryTarget],
) -> Mapping[QueryTarget, QueryResult]:
    """Query the servers concurrently for their newest configuration, allowing `ANSWER_S` seconds for each server.
    Servers that did not respond are missing from the result.
    """
    result: dict[QueryTarget, QueryResult] = {}
    slots = anyio.Semaphore(AT_ONCE)

    async def one(place: QueryTarget) -> None:
        async with slots:
            content = await _query(local_state, clock, random, place)
        if content is not None:
            result[place] = content

    async with anyio.create_task_group() as tasks:
        for place in places:
            tasks.start_soon(one, place)
    return result


async def _query(
    local_state: server_state.ServerState, clock: effects.Clock, random: effects.Random, place: QueryTarget
) -> QueryResult | None:
    content = msgspec.structs.replace(local_state.content, target=None, record=None)
    body_cache = encoding.BodyCache()
    verifier = object_verifier.Verifier(
        content,
        body_cache,
        local_state.identity.cluster,
        server_state.check_readable,
        own=local_state.identity.server_id,
    )
    me = subscriber.Me(local_state.identity.cluster, messages.ChildKind.SHELL, "", local_state.identity.server_id)
    machine = _RecordingSubscriber(subscriber.Subscriber(me, verifier, boot=0))
    finished = anyio.Event()

    def perform(output: object) -> None:
        if isinstance(output, events.Accepted):
            finished.set()

    query_driver = driver.Driver(machine, driver.DriverEnv(clock, random, local_state.own), perform)
    parent = events.Parent(place.server, place.address, place.port)
    try:
        query_driver.act(machine.machine.set_parents((parent,), clock.monotonic()))
        query_driver.start()
        with anyio.move_on_after(ANSWER_S):
            await finished.wait()
    finally:
        with anyio.CancelScope(shield=True):
            await query_driver.close("query finished")
    if not machine.shown:
        return None
    own = mirror.verify(machine.shown, verifier.keyring)
    assert isinstance(own, mirror.SignedAdmission), "a subscriber only accepts a parent that has a membership record"
    body = body_cache.get(verifier.content.digest) if verifier.content.target is not None else None
    return QueryResult(own.content.name, verifier.content, body, own)
