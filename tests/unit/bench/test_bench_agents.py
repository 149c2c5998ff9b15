"""The minimal agents of the benchmark do what the protocol wants of a server, and no more."""

import types
from typing import Any

import anyio
import pytest

from bench.propagation import lean_agents, receipts
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.hop import link
from tiercast_core.propagation.protocol import messages, objects, split_acks, wire
from tiercast_core.propagation.transfer import encoding
from tiercast_core.trust import signing

CLUSTER = names.ClusterId("c" * 16)
SIGNER = signing.Signer(CLUSTER, bytes(32))
LARGE = limits.INLINE_BYTES // 2


class Wire:
    """The end of a connection that an agent writes to."""

    def __init__(self) -> None:
        self.frames: list[messages.AnyFrame] = []

    def write(self, data: bytes) -> None:
        self.frames.append(wire.decode(data[wire.HEADER_BYTES :]))


def offer(revision: int, body: bytes, bodies: encoding.BodyCache, base: str = "") -> bytes:
    digest = encoding.digest_of(body)
    bodies.add(digest, body)
    target = objects.Target(
        1, revision, objects.RevisionPointer(revision, digest), None, names.RolloutId(f"r{revision}"), 1
    )
    signed = SIGNER.sign(objects.Kind.TARGET, objects.encode(target))
    return wire.encode(messages.Offer((signed,), bodies.inline(digest, base)))


def test_agents_that_share_the_memory_of_bodies_ack_deltas_too() -> None:
    async def play() -> list[list[messages.AnyFrame]]:
        received, traffic, bodies = receipts.Receipts(), link.Counters(), lean_agents.Bodies()
        agents = [lean_agents.Agent(CLUSTER, received, traffic, bodies) for _ in range(3)]
        ends = [Wire() for _ in agents]
        for agent, end in zip(agents, ends, strict=True):
            agent.connection_made(end)  # type: ignore[arg-type]
        body_cache, before = encoding.BodyCache(), ""
        for revision in range(1, 8):
            body = b"".join(b"%d" % (number * number) for number in range(LARGE // 6)) + b"%d" % revision
            data = offer(revision, body, body_cache, before)
            assert revision == 1 or len(data) < LARGE // 4, "a delta"
            for agent in agents:
                agent.data_received(data)
            before = encoding.digest_of(body)
            assert received.report(before)["received"] == len(agents)
        return [end.frames for end in ends]

    for hello, *acks in anyio.run(play):
        assert isinstance(hello, messages.Hello)
        assert [
            ack.state.version.revision for ack in map(split_acks.with_full_acks, acks) if isinstance(ack, messages.Ack)
        ] == list(range(1, 8))


def test_an_ack_is_the_frame_that_the_protocol_defines() -> None:
    pointer = objects.RevisionPointer(70_000, names.Digest("d" * 64))
    target = objects.Target(3, 9, pointer, None, names.RolloutId("r"), 1)
    state: Any = lean_agents._state(target, 200)
    assert lean_agents._ack_frame(target, 200) == wire.encode(split_acks.split(state))


def test_heartbeats_keep_their_pace_while_turns_of_the_loop_are_long(monkeypatch):
    """As during thousands of handshakes: agents that fell silent would connect again, without an end."""
    now, beats = [0.0], []

    async def sleep(wait_s):
        now[0] += max(wait_s, 0.5)
        if now[0] > 60:
            raise TimeoutError

    loop = types.SimpleNamespace(time=lambda: now[0])
    monkeypatch.setattr(lean_agents, "asyncio", types.SimpleNamespace(sleep=sleep, get_running_loop=lambda: loop))
    with pytest.raises(TimeoutError):
        anyio.run(lean_agents._beat, [types.SimpleNamespace(beat=lambda: beats.append(now[0]))])
    assert len(beats) == 60 / limits.HEARTBEAT_S
