"""Keeps a restored or recovered server away from a system that still has a working coordinator.

The servers would accept the restored server's higher generation, and the working coordinator would then reject all
requests. The check runs before a recovery changes anything, and again before the server's first start. A server
that is meant to supersede the system reports its generation to the working coordinators instead, so that they stop.

Invariant: a server that was denied its first start is denied every later start, so that it cannot take over during an
outage of the system. Only another recovery ends that state.
"""

import contextlib
from collections.abc import Callable, Sequence

import anyio
import msgspec

from tiercast import errors
from tiercast.common import endpoints, limits
from tiercast_core import effects, names
from tiercast_core.hop import credentials, dial, link
from tiercast_core.propagation import coordinator_probe
from tiercast_core.propagation.protocol import events, messages, objects
from tiercast_core.trust import authority

FILE = "identity/first-start"
PAUSE_S = 1.0  # between two rounds, each of which leaves a line in a coordinator's log
_REPEAT = "to check again, run `tiercast store recover`"


class FirstStart(msgspec.Struct, frozen=True):
    """The check that a recovered server owes before its first start."""

    coordinators: tuple[events.Parent, ...]
    roots: tuple[bytes, ...]
    """The certificates of the trusted CAs."""
    denied_by: events.Parent | None = None
    superseding: tuple[bytes, ...] = ()
    """If the server supersedes the system, the signed objects that prove its higher generation."""


def check_recovery(
    own: credentials.Credentials, clock: effects.Clock, places: Sequence[events.Parent], say: Callable[[str], None]
) -> tuple[events.Parent, ...]:
    """Raise `RefusedError` if the system has a working coordinator. Return `places` together with the further
    coordinators that standbys have named.
    """
    say("checking that the system has no working coordinator")
    probe = _Probe(own, clock, places)
    if witness := anyio.run(probe.find_witness):
        raise errors.RefusedError(
            f"{_describe(witness)}, and a recovery would stop that coordinator; nothing was changed",
            hint="to read or test a backup, use `tiercast backup export` or `tiercast server restore --isolated`; to "
            "rebuild one member, use `tiercast store rejoin`; to replace the working system and lose its newer keys, "
            "add --supersede",
        )
    return tuple(probe.places)


def schedule_check(
    root: effects.Disk, places: Sequence[events.Parent], roots: tuple[bytes, ...], superseding: tuple[bytes, ...] = ()
) -> None:
    """Make the server's next start probe these coordinators. Without any, the server starts unchecked."""
    if places:
        root.write(FILE, msgspec.json.encode(FirstStart(tuple(places), roots, superseding=superseding)))
    else:
        root.remove(FILE)


def check_first_start(root: effects.Disk, clock: effects.Clock) -> None:
    """Carry out a scheduled check. Raises `RefusedError` if the server must not start, and `DamagedError` if the file
    of the check cannot be read.
    """
    if (data := root.read(FILE)) is None:
        return
    try:
        owed = msgspec.json.decode(data, type=FirstStart)
    except msgspec.DecodeError as error:
        raise errors.DamagedError(f"{FILE} cannot be read", hint=_REPEAT) from error
    own = credentials.Credentials(authority.Identity.load(root), clock, owed.roots)
    witness = owed.denied_by or anyio.run(_Probe(own, clock, owed.coordinators, owed.superseding).find_witness)
    if witness is None:
        root.remove(FILE)
        return
    if owed.superseding:
        raise errors.RefusedError(
            f"this restored server does not start, because it could not stop the old system: {_describe(witness)}",
            hint="switch off the old coordinators, and start this server again",
        )
    if owed.denied_by is None:
        root.write(FILE, msgspec.json.encode(msgspec.structs.replace(owed, denied_by=witness)))
    raise errors.RefusedError(
        f"this restored server does not start, because at its first start {_describe(witness)}",
        hint=f"to keep that system, delete this server's directory; {_REPEAT}, and add --supersede to replace the "
        "working system and lose its newer keys",
    )


def _describe(witness: events.Parent) -> str:
    place = endpoints.Endpoint(witness.address, witness.port)
    return f"{witness.server} at {place} reported that the system has a working coordinator"


class _Probe:
    """Probes the coordinators in rounds, and follows the referrals of standbys."""

    def __init__(
        self,
        own: credentials.Credentials,
        clock: effects.Clock,
        places: Sequence[events.Parent],
        superseding: tuple[bytes, ...] = (),
    ) -> None:
        self._own, self._clock, self._superseding = own, clock, superseding
        self.places = dict.fromkeys(places)

    async def find_witness(self) -> events.Parent | None:
        observation = coordinator_probe.Observation(self._clock.monotonic())
        while True:
            began, states = self._clock.monotonic(), dict[events.Parent, coordinator_probe.State]()
            async with anyio.create_task_group() as tasks:
                for place in tuple(self.places):
                    tasks.start_soon(self._ask, place, states)
            observation.record_round(states, began, self._clock.monotonic())
            if observation.is_finished:
                return observation.witness
            await anyio.sleep(PAUSE_S)

    async def _ask(self, place: events.Parent, states: dict[events.Parent, coordinator_probe.State]) -> None:
        state = await self._exchange(place)
        if self._superseding and state is coordinator_probe.State.ACTIVE:
            await self._exchange(place, self._superseding)
            state = await self._exchange(place)
        if state is not None:
            states[place] = state

    async def _exchange(self, place: events.Parent, offered: tuple[bytes, ...] = ()) -> coordinator_probe.State | None:
        exchange = _Exchange(self._own.identity.cluster, offered)
        with contextlib.suppress(errors.UnreachableError, errors.IdentityError):
            try:
                connection = await dial.dial(place.address, place.port, self._own, exchange)
            except dial.BusyError:  # it runs, and may be active
                return coordinator_probe.State.FOLLOWING
            with anyio.move_on_after(limits.HELLO_S):
                await exchange.ended.wait()
            connection.drop("the probe has ended")
        if exchange.bye is None:
            return None
        referrals = exchange.bye.referrals[: limits.REFERRALS]
        self.places |= dict.fromkeys(events.Parent(one.server, one.address, one.port) for one in referrals)
        return coordinator_probe.State(exchange.bye.reason)


class _Exchange:
    """Sends the hello of a probe on a connection, and keeps the denial. With `offered` objects, it connects as the
    server's agent instead, and offers them as an agent does to a parent that is behind.
    """

    def __init__(self, cluster: names.ClusterId, offered: tuple[bytes, ...] = ()) -> None:
        self._offered, kind = offered, messages.ChildKind.SHELL if offered else coordinator_probe.KIND
        self._hello = messages.Hello(
            messages.GREETING, cluster, kind, "", 0, objects.SerialNumbers(), "", b"", None,
            messages.PROTOCOL,
        )  # fmt: skip
        self.bye: messages.Bye | None = None
        self.ended = anyio.Event()

    def opened(self, connection: link.Link, /) -> None:
        connection.send(self._hello)

    def received(self, connection: link.Link, frame: messages.AnyFrame, /) -> None:
        if isinstance(frame, messages.Welcome):
            connection.send(messages.Offer(self._offered, None))
            connection.send(messages.Bye("a restored server supersedes this system", 0.0))
        elif isinstance(frame, messages.Bye):
            self.bye = frame
            self.ended.set()

    def closed(self, _connection: link.Link, _reason: str, /) -> None:
        self.ended.set()
