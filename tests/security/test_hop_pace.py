"""On real connections, a parent delays reading from a child that sends too much, and the other children are
unaffected."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import pytest

from tests.support import conditions
from tiercast.common import clock, limits
from tiercast_core import names
from tiercast_core.hop import credentials, dial, link, serve
from tiercast_core.propagation.protocol import messages, objects, wire
from tiercast_core.trust import authority

pytestmark = pytest.mark.anyio
ADDRESS = "127.0.9.7"
CLUSTER = names.ClusterId("c1")
CLOCK = clock.SystemClock()
KEYS = authority.create_authority(CLUSTER, CLOCK.wall())
BEAT = messages.Heartbeat(b"", objects.SerialNumbers(), 7)
WINDOW_S = 1.0


class Counting:
    """Counts the frames of each connection."""

    def __init__(self) -> None:
        self.frames: dict[names.LinkId, int] = {}
        self.closed_: list[str] = []

    def opened(self, made: link.Link) -> None:
        made.authenticated(documents=False)
        self.frames[made.id] = 0

    def received(self, made: link.Link, _frame: messages.AnyFrame) -> None:
        self.frames[made.id] += 1

    def closed(self, _made: link.Link, reason: str) -> None:
        self.closed_.append(reason)


def own(name: str) -> credentials.Credentials:
    return credentials.Credentials(authority.create_identity(KEYS, names.ServerId(name), CLOCK.wall()), CLOCK)


@contextlib.asynccontextmanager
async def stage() -> AsyncIterator[tuple[Counting, link.Link, link.Link]]:
    """Set up a parent with one well-behaved child and one flooding child."""
    parent = Counting()
    server = await serve.serve(ADDRESS, 0, own("parent"), parent)
    good = await dial.dial(ADDRESS, server.port, own("good"), Counting())
    bad = await dial.dial(ADDRESS, server.port, own("bad"), Counting())
    await conditions.eventually(lambda: len(parent.frames) >= 2)
    try:
        yield parent, good, bad
    finally:
        for one in (good, bad):
            one.drop("over")
        await server.close("over")


async def test_a_flood_of_frames_is_throttled_and_other_children_are_still_served() -> None:
    made = CLOCK.monotonic()  # a connection earns its allowance from the moment it opens
    async with stage() as (parent, good, bad):
        flood = wire.encode(BEAT) * (20 * limits.FRAMES_AT_ONCE)
        begun = CLOCK.monotonic()
        bad._transport.write(flood)
        received = 0
        while CLOCK.monotonic() - begun < WINDOW_S or max(parent.frames.values()) < limits.FRAMES_AT_ONCE:
            good.send(BEAT)
            await asyncio.sleep(0.01)
            received += 1
        took = CLOCK.monotonic() - made
        first, second = sorted(parent.frames.values())
        assert first >= received - 20
        assert limits.FRAMES_AT_ONCE <= second <= limits.FRAMES_AT_ONCE + took * limits.FRAMES_PER_S + 1
        assert parent.closed_ == []


async def test_frames_sent_too_fast_are_delayed_and_not_lost() -> None:
    async with stage() as (parent, good, bad):
        sent = limits.FRAMES_AT_ONCE + 300
        for _ in range(sent):
            bad.send(BEAT)
        await conditions.eventually(lambda: max(parent.frames.values()) >= sent)
        assert good.open
        assert bad.open
