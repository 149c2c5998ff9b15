"""Minimal Python agents for Tiercast's protocol, which do only the work that the compared systems' clients do.

An agent connects to its site relay, receives the offered revision, checks the document's digest and acknowledges
the revision. The agent verifies no signature, stores nothing on disk and knows only one relay. Every agent decodes
and hashes the document itself.
"""

import asyncio
import hashlib
import itertools
import pathlib
import ssl
import sys
from collections.abc import Iterable
from typing import cast

import msgspec

from bench.propagation import drivers, plain, program, receipts, roster
from tiercast import errors
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.hop import credentials, link, tls_transport
from tiercast_core.propagation.parent import missing_objects
from tiercast_core.propagation.protocol import messages, objects, split_acks, wire
from tiercast_core.propagation.transfer import encoding, prefix_digest
from tiercast_core.support import tcp
from tiercast_core.trust import authority, signing

RETRY_S = 0.2
JOINED_S = 100.0
CONNECTING = 64  # at once, below the length of a listener's backlog
_TARGET = objects.Kind.TARGET.value
_ENCODER = msgspec.msgpack.Encoder()
_ACK_TAG = messages.SplitAck.__struct_config__.tag
_READY = (messages.Level.READY.value, messages.Outcome.OK.value)
_DETAILS = ("", "", (), ((0, 0), (0, 0), (0, 0)), "", "", 1, (), "", 0, "", None, (), "", None, "")
"""The constant last fields of every ack. The values describe a server that runs no real program."""
BODIES = 3  # the newest, and those before it as bases of deltas
BEATS = 20  # heartbeats are sent in so many parts, so that none delays a revision


class Bodies:
    """Caches the latest documents for all agents of this process, as bases for deltas. Each agent decodes and
    checks a document itself, but only one copy is kept.

    A copy for each agent would evict everything else from the CPU caches. That would distort the comparison,
    because the clients of the other systems keep no documents at all.
    """

    def __init__(self) -> None:
        self._held: dict[str, tuple[bytes, prefix_digest.Trail]] = {}

    def take(self, digest: names.Digest, body: bytes, trail: prefix_digest.Trail = ()) -> None:
        """Record that an agent has received this document and checked its digest."""
        if digest not in self._held:
            self._held[digest] = body, trail
            if len(self._held) > BODIES:
                del self._held[next(iter(self._held))]

    def base(self, digest: str) -> tuple[bytes | None, prefix_digest.Trail]:
        """Look up the base document of a delta, and return `(document, hash states)`. The document is None if it is
        not cached. The intermediate hash states speed up hashing the new document.
        """
        return self._held.get(digest, (None, ()))


class Agent(asyncio.Protocol):
    """A minimal agent, which has one connection to a site relay."""

    def __init__(
        self,
        cluster: names.ClusterId,
        received: receipts.Receipts,
        traffic: link.Counters,
        bodies: Bodies | None = None,
    ) -> None:
        self._cluster = cluster
        self._received = received
        self._traffic = traffic
        self._transport: asyncio.Transport
        self._buffer = bytearray()
        self._others = objects.SerialNumbers()
        """The serial numbers that the site relay has announced for its trust object and its membership records."""
        self._target: objects.Target | None = None
        self._offer = b""
        """The signed target that was offered last."""
        self._assembly: encoding.Assembly | None = None
        self._digest = names.Digest("")
        """The digest of the document that this agent has."""
        self._bodies = Bodies() if bodies is None else bodies
        self._acked: objects.Target | None = None
        self._seq = 0
        self.welcomed: asyncio.Future[bool]
        """A future that says whether the site relay has accepted this agent."""
        self.lost: asyncio.Future[None]

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._buffer.clear()
        self._target, self._assembly, self._offer = None, None, b""
        loop = asyncio.get_running_loop()
        self.welcomed, self.lost = loop.create_future(), loop.create_future()
        greeting, max_protocol = messages.GREETING, messages.PROTOCOL
        shell, numbers = messages.ChildKind.SHELL, self._numbers
        ack = None if self._acked is None else _state(self._acked, self._seq)
        self._send(messages.Hello(greeting, self._cluster, shell, "", 1, numbers, self._digest, b"", ack, max_protocol))

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002 the signature is asyncio's
        if not self.welcomed.done():
            self.welcomed.set_result(False)
        elif self.welcomed.result():
            self._received.linked -= 1
        self.lost.set_result(None)

    def data_received(self, data: bytes) -> None:
        self._traffic.bytes_in += len(data)
        if not self._buffer and (payload := wire.single_payload(data, limits.FRAME_BYTES)):
            self._take(payload)
            return
        self._buffer += data
        while len(self._buffer) >= wire.HEADER_BYTES:
            end = wire.HEADER_BYTES + int.from_bytes(self._buffer[: wire.HEADER_BYTES], "big")
            if len(self._buffer) < end:
                return
            with memoryview(self._buffer)[wire.HEADER_BYTES : end] as payload:
                self._take(payload)
            del self._buffer[:end]

    def beat(self) -> None:
        """Send a heartbeat if the agent is connected."""
        if self.lost.done():
            return
        self._send(messages.Heartbeat(b"", self._numbers, self._seq))

    @property
    def _numbers(self) -> objects.SerialNumbers:
        target = names.NO_SERIAL if self._acked is None else self._acked.serial
        return objects.SerialNumbers(target, self._others.trust, self._others.admission)

    def _send(self, frame: messages.AnyFrame) -> None:
        self._write(wire.encode(frame))

    def _write(self, data: bytes) -> None:
        self._traffic.frames_out += 1
        self._traffic.bytes_out += len(data)
        self._transport.write(data)

    def _take(self, payload: bytes | memoryview) -> None:
        self._traffic.frames_in += 1
        frame = wire.decode(payload)
        if type(frame) is messages.Offer:
            self._offered(frame)
            return
        match frame:
            case messages.Chunk():
                self._piece(frame)
            case messages.Heartbeat(_, numbers) | messages.Welcome(numbers=numbers):
                self._others = missing_objects.max_numbers(self._others, numbers)
                if isinstance(frame, messages.Welcome):
                    self._received.linked += 1
                    self.welcomed.set_result(True)
            case _:
                pass

    def _offered(self, offer: messages.Offer) -> None:
        if not offer.objects:
            return
        newest = offer.objects[-1]  # a target is the last one, behind its record
        if newest == self._offer:
            return  # a parent offers it again where two heartbeats were on their way before it
        envelope = signing.decode_envelope(newest)
        if envelope.kind != _TARGET:
            return
        target = objects.decode_target(envelope.payload)
        self._offer, self._target, digest, chunk = newest, target, target.active.digest, offer.body
        if digest == self._digest:
            self._ack(target)
        elif chunk is not None and chunk.digest == digest and len(chunk.data) == chunk.size and not chunk.base:
            self._whole(target, chunk.data)
        elif chunk is not None:
            self._piece(chunk)
        else:
            self._send(messages.Pull(digest, self._digest, 0))

    def _whole(self, target: objects.Target, body: bytes) -> None:
        """Handle a document that arrives uncompressed, as small documents do."""
        digest = target.active.digest
        if hashlib.sha256(body).hexdigest() != digest:
            raise errors.ProtocolError("the digest of the received document does not match the signed target")
        self._bodies.take(digest, body)
        self._digest, self._assembly = digest, None
        self._ack(target)

    def _piece(self, chunk: messages.Chunk) -> None:
        target = self._target
        if target is None or chunk.digest != target.active.digest:
            return
        if self._assembly is None or self._assembly.digest != chunk.digest:
            self._assembly = encoding.Assembly(chunk.digest, chunk.size)
        assembly = self._assembly
        base, trail = self._bodies.base(chunk.base)
        body = assembly.add(chunk, base, trail)
        if body is None:
            self._send(messages.Pull(chunk.digest, self._digest, assembly.offset))
            return
        self._bodies.take(chunk.digest, body, assembly.trail)
        self._digest, self._assembly = chunk.digest, None
        self._ack(target)

    def _ack(self, target: objects.Target) -> None:
        self._received.note(target.active.digest)
        self._acked = target
        self._seq += 1
        self._write(_ack_frame(target, self._seq))


def _state(target: objects.Target, seq: int) -> messages.AckState:
    version, epoch = target.version, names.Epoch(1, seq)
    return messages.AckState(version, target.active.digest, messages.Level.READY, messages.Outcome.OK, epoch)


def _ack_frame(target: objects.Target, seq: int) -> bytes:
    """Encode the frame that acknowledges a target. The frame is built from plain tuples, because creating the
    message structs would take twice as long.
    """
    active = target.active
    version, own = (target.generation, active.revision), split_acks.OWN.pack(1, seq, 0, 0)
    payload = _ENCODER.encode((_ACK_TAG, (version, active.digest, *_READY, (0, 0), *_DETAILS), own))
    return len(payload).to_bytes(wire.HEADER_BYTES, "big") + payload


class _Joining:
    """Connects the agents of this process to their site relays, and reconnects them when necessary."""

    def __init__(self, participants: roster.Roster, ports: list[int], numbers: Iterable[int]) -> None:
        self.received, self.traffic, self._bodies = receipts.Receipts(), link.Counters(), Bodies()
        self.joined: list[Agent] = []
        self._staying: set[asyncio.Task[None]] = set()
        self._participants, self._ports = participants, ports
        self._contexts = {number: _context(participants, number) for number in numbers if participants.tls}
        """The TLS contexts. They are created before the first connection, so that the memory of each connection
        is contiguous.
        """
        self._at_once = asyncio.Semaphore(CONNECTING)

    async def join(self, number: int) -> None:
        """Connect one agent to its site relay, and retry until the relay accepts the agent. The relay accepts
        agents only once it has a configuration. Raises `TimeoutError` if that takes too long.
        """
        agent = Agent(self._participants.cluster, self.received, self.traffic, self._bodies)
        await self._accepted(agent, number)
        self.joined.append(agent)
        task = asyncio.create_task(self._stay(agent, number))
        self._staying.add(task)

    async def _stay(self, agent: Agent, number: int) -> None:
        """Reconnect after a lost connection. On a busy machine, a site relay may consider its agents silent and
        disconnect them.
        """
        while True:
            await agent.lost
            await self._accepted(agent, number)

    async def _accepted(self, agent: Agent, number: int) -> None:
        async with self._at_once, asyncio.timeout(JOINED_S):
            while True:
                try:
                    await self._connect(agent, number)
                    if await agent.welcomed:
                        return
                except OSError, errors.IdentityError:  # an IC that still receives its first objects is slow
                    pass
                await asyncio.sleep(RETRY_S)

    async def _connect(self, agent: Agent, number: int) -> None:
        loop, port = asyncio.get_running_loop(), self._ports[number % self._participants.sites]
        if not self._participants.tls:
            connected = await plain.connected(roster.ADDRESS, port, self._participants.agent(number))
            await loop.create_connection(lambda: agent, sock=connected)
            return
        connected = await tcp.connect(roster.ADDRESS, port)
        await tls_transport.start(connected, self._contexts[number], agent, server_side=False)


def _context(participants: roster.Roster, number: int) -> ssl.SSLContext:
    identity = authority.create_identity(participants.authority, participants.agent(number), drivers.CLOCK.wall())
    return credentials.Credentials(identity, drivers.CLOCK).client


async def _beat(agents: list[Agent]) -> None:
    """Send the agents' heartbeats on a fixed schedule, one group of agents at a time. The event loop may fall
    behind, for example during thousands of handshakes. All overdue heartbeats are then sent together.
    """
    loop = asyncio.get_running_loop()
    due = loop.time()
    for part in itertools.cycle(range(BEATS)):
        due = max(due, loop.time() - limits.HEARTBEAT_S / 2) + limits.HEARTBEAT_S / BEATS
        if part == 0 or due > loop.time():
            await asyncio.sleep(max(0.0, due - loop.time()))
        for agent in agents[part::BEATS]:
            agent.beat()


async def work(line: program.Line) -> None:
    """Run many minimal agents in this process.

    The command-line arguments are the run's directory, the number of the first agent, the number of the last agent
    plus one, and the ports of the site relays. The process responds to the benchmark's requests `settle`, `linked`
    and `report` (with a digest).
    """
    directory, first, last = pathlib.Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3])
    participants, ports = roster.load(directory / roster.FILE), [int(port) for port in sys.argv[4].split(",")]
    joining = _Joining(participants, ports, range(first, last))
    beating = asyncio.create_task(_beat(joining.joined))  # before all have joined, which may take long
    await asyncio.gather(*(joining.join(number) for number in range(first, last)))
    line.print_reply(agents=len(joining.joined))
    while (question := await line.next()) is not None:
        if beating.done():
            raise errors.TiercastError(
                "the task that sends the agents' heartbeats stopped unexpectedly"
            ) from beating.exception()
        if "settle" in question:
            program.settle()
        if "report" in question:
            line.print_reply(**joining.received.report(question["report"]), traffic=drivers.traffic(joining.traffic))
        else:
            line.print_reply(linked=joining.received.linked)
    beating.cancel()


if __name__ == "__main__":
    program.run(work)
