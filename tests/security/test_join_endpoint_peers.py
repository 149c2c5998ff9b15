"""The join endpoint: what a machine without an identity may send at a hop's port, and everything that it may not.

Real sockets against a real listener with its mutual TLS; the coordinator behind the endpoint only records what it
receives.
"""

import contextlib
import random
import socket
import ssl
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

import anyio
import anyio.to_thread
import msgspec
import pytest

from nodeagent.main import join_client
from tests.support import conditions
from tiercast import errors
from tiercast.common import clock, limits
from tiercast_core import names
from tiercast_core.hop import credentials, enrollment, link, serve, streams
from tiercast_core.propagation.parent import requests
from tiercast_core.propagation.protocol import join_messages, messages, objects, wire
from tiercast_core.trust import authority, join_lines, passphrases, tls

ADDRESS = "127.0.90.1"
WALL = clock.SystemClock().wall()
CLUSTER = names.ClusterId("acme")
GOOD = join_messages.Request("0a1b2c3d4e5f", b"csr", 0.0, b"proof")
PATIENCE_S = 2.0
TRIES = 30
CLOSED_S = 60.0


class Slow:
    """A clock whose seconds do not pass: allowances do not grow."""

    def monotonic(self) -> float:
        return 1000.0

    def wall(self) -> float:
        return WALL


class Stage:
    """One listener with a join endpoint, the requests that the endpoint received, and the links that were
    established.
    """

    def __init__(self) -> None:
        self.authority = authority.create_authority(CLUSTER, WALL)
        self.identity = authority.create_identity(self.authority, names.ServerId("id-c1"), WALL)
        self.pin = join_lines.ca_fingerprint(self.authority.ca_pem)
        self.requests: list[join_messages.RelayedRequest] = []
        self.links: list[str] = []
        self.answer: tuple[str, bytes] = ("unauthenticated", b"{}")
        self.wait: anyio.Event | None = None
        self.place = join_client.ServerAddress(ADDRESS, 0)

    async def ask(self, carried: bytes) -> tuple[str, bytes]:
        self.requests.append(join_messages.decode_relayed(carried))
        if self.wait is not None:
            await self.wait.wait()
        return self.answer

    def opened(self, made: link.Link) -> None:
        self.links.append(str(made.peer))

    def received(self, made: link.Link, frame: messages.AnyFrame) -> None:
        raise AssertionError(f"nobody greets here: {frame}")

    def closed(self, made: link.Link, reason: str) -> None:
        pass

    def connect(self, source: str = ADDRESS) -> socket.socket:
        made = socket.create_connection((ADDRESS, self.place.port), 5.0, (source, 0))
        made.settimeout(CLOSED_S)
        return made

    def encrypted(self, source: str = ADDRESS) -> ssl.SSLSocket:
        """Inside: greeted."""
        made = self.connect(source)
        made.sendall(streams.JOIN.preface)
        inside = tls.join_client_context().wrap_socket(made)
        size = int.from_bytes(exactly(inside, 4), "big")
        join_messages.decode_greeting(exactly(inside, size))
        return inside

    def greeted(self) -> ssl.SSLSocket:
        """As `encrypted`, but retry if the handshake on a busy machine exceeds the join endpoint's timeout."""
        for number in range(TRIES):
            with contextlib.suppress(OSError, EOFError):
                return self.encrypted(f"127.0.90.{10 + number}")  # no source comes too often
        raise AssertionError("the door greets no stranger")

    def request_join(self, source: str = ADDRESS) -> join_messages.Answer:
        with join_client.JoinConnection(self.place, source) as connection:
            assert connection.verify_server(self.pin)[0] == CLUSTER
            return connection.send_request(GOOD)


def exactly(connected: socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        piece = connected.recv(size - len(data))
        if not piece:
            raise EOFError
        data += piece
    return data


def ends(connected: socket.socket) -> bool:
    """Whether the other side closes without another word."""
    with connected:
        try:
            return connected.recv(1) == b""
        except TimeoutError:
            return False
        except OSError:
            return True


@contextlib.asynccontextmanager
async def listening_stage(**changes: Any) -> AsyncIterator[Stage]:
    stage = Stage()
    stage.answer = changes.get("answer", stage.answer)
    own = credentials.Credentials(stage.identity, clock.SystemClock())
    shown = enrollment.PresentedIdentity(stage.identity)
    endpoint = enrollment.JoinEndpoint(lambda: shown, stage.ask, changes.get("clock", clock.SystemClock()))
    listening = await serve.serve(ADDRESS, 0, own, stage, strangers=endpoint)
    stage.place = join_client.ServerAddress(ADDRESS, listening.port)
    try:
        yield stage
    finally:
        await listening.close("the test ends")
        assert listening.connections == 0


def played(act: Callable[[Stage], object], **changes: Any) -> Stage:
    """Run `act` in a thread, because the unauthenticated clients here use blocking calls."""

    async def main() -> Stage:
        async with listening_stage(**changes) as stage:
            await anyio.to_thread.run_sync(act, stage)
            return stage

    return anyio.run(main)


def test_a_joining_machine_is_greeted_and_gets_one_response() -> None:
    stage = played(lambda stage: stage.request_join(), answer=("", b'{"grant":""}'))
    assert [(one.source, one.body) for one in stage.requests] == [(ADDRESS, join_messages.encode(GOOD))]
    assert stage.links == []


def test_the_mutual_tls_of_the_port_is_what_it_was() -> None:
    """With an identity one is a link; without one, or with another system's, one is nothing."""

    def act(stage: Stage) -> None:
        child = authority.create_identity(stage.authority, names.ServerId("id-n1"), WALL)
        with stage.connect() as plain, tls.client_context(child).wrap_socket(plain) as known:
            assert known.version() == "TLSv1.3"
            foreign = authority.create_authority(CLUSTER, WALL)
            outsider = authority.create_identity(foreign, names.ServerId("id-n1"), WALL)
            for context in (tls.join_client_context(), _trusting_all(outsider)):
                with contextlib.suppress(OSError), context.wrap_socket(stage.connect()) as unknown:
                    unknown.sendall(wire.encode(_hello()))
                    assert ends(unknown)

    stage = played(act)
    assert len(stage.links) == 1
    assert "id-n1" in stage.links[0]
    assert stage.requests == []


def _trusting_all(identity: authority.Identity) -> ssl.SSLContext:
    context = tls.client_context(identity)
    context.verify_mode = ssl.CERT_NONE
    return context


def _hello() -> messages.Hello:
    numbers = objects.SerialNumbers()
    return messages.Hello(
        1, CLUSTER, messages.ChildKind.SHELL, "", 1, numbers, "", b"", None, max_protocol=messages.PROTOCOL
    )


SPEECHES: dict[str, tuple[bytes, bytes]] = {
    "nothing": (b"", b""),
    "half a preface": (streams.JOIN.preface[:5], b""),
    "another preface": (b"GET / HTTP/1.1\r\n\r\n", b""),
    "a wrong end of the preface": (streams.JOIN.preface[:-1] + b"!", b""),
    "a preface and noise": (streams.JOIN.preface + bytes(range(256)), b""),
    "nothing behind tls": (b"", b"+"),
    "half a length": (b"", b"\0\0"),
    "a length and nothing": (b"", b"\0\0\0\x10"),
    "too large": (b"", (join_messages.REQUEST_BYTES + 1).to_bytes(4, "big")),
    "far too large": (b"", b"\xff\xff\xff\xff" + bytes(5000)),
    "no request": (b"", b"\0\0\0\x04nope"),
    "a frame of the hop": (b"", wire.encode(_hello())),
    "an ask of the hop": (b"", wire.encode(messages.Ask(1, "status", "", True, b""))),
    "a request with more in it": (b"", join_messages.encode_frame(join_messages.RelayedRequest("x", b"y"))),
}


def test_any_other_message_closes_the_connection_and_is_not_forwarded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "HELLO_S", PATIENCE_S)

    def speak(stage: Stage, name: str) -> bool:
        plain, inside = SPEECHES[name]
        if not inside:
            connected: socket.socket = stage.connect()
            with contextlib.suppress(OSError):
                connected.sendall(plain)
        else:
            connected = stage.greeted()
            if inside != b"+":
                connected.sendall(inside)
        return ends(connected)

    async def main() -> tuple[Stage, dict[str, bool]]:
        closed: dict[str, bool] = {}

        async def one(stage: Stage, name: str) -> None:
            closed[name] = await anyio.to_thread.run_sync(speak, stage, name)

        async with listening_stage() as stage:
            async with anyio.create_task_group() as tasks:
                for name in SPEECHES:
                    tasks.start_soon(one, stage, name)
            monkeypatch.undo()
            answer = await anyio.to_thread.run_sync(stage.request_join)
            assert answer.code == "unauthenticated", "the door goes on"
            return stage, closed

    stage, closed = anyio.run(main)
    assert closed == dict.fromkeys(SPEECHES, True)
    assert [one.body for one in stage.requests] == [join_messages.encode(GOOD)]
    assert stage.links == []


def test_a_source_that_comes_too_often_is_turned_away_and_others_are_not() -> None:
    def act(stage: Stage) -> None:
        for _ in range(enrollment.PACE.burst):
            assert stage.request_join().code == "unauthenticated"
        for _ in range(5):
            with pytest.raises(errors.UnreachableError):
                stage.request_join()
        assert stage.request_join("127.0.90.2").code == "unauthenticated"

    assert len(played(act, clock=Slow()).requests) == enrollment.PACE.burst + 1


def test_no_more_than_so_many_are_inside_at_once_however_many_sources_they_have() -> None:
    async def main() -> None:
        async with listening_stage(clock=Slow()) as stage:
            stage.wait = anyio.Event()
            codes: list[str] = []

            def come(source: str) -> None:
                try:
                    codes.append(stage.request_join(source).code)
                except errors.UnreachableError:
                    codes.append("away")

            async with anyio.create_task_group() as tasks:
                for number in range(enrollment.ROOM):
                    tasks.start_soon(anyio.to_thread.run_sync, come, f"127.0.91.{number + 1}")
                await conditions.eventually(lambda: len(stage.requests) >= enrollment.ROOM)
                await anyio.to_thread.run_sync(come, "127.0.91.99")
                assert codes == [requests.BUSY]
                stage.wait.set()
            assert codes == [requests.BUSY, *["unauthenticated"] * enrollment.ROOM]
            await anyio.to_thread.run_sync(come, "127.0.91.99")
            assert codes[-1] == "unauthenticated"

    anyio.run(main)


def test_an_idle_connection_is_evicted_for_one_with_a_request() -> None:
    """Sixteen of them kept a site from being set up, five seconds at a time."""

    def act(stage: Stage) -> None:
        with contextlib.ExitStack() as held:
            for number in range(enrollment.ROOM + 4):
                raw = held.enter_context(stage.connect(f"127.0.91.{number % 2 + 1}"))
                raw.sendall(streams.JOIN.preface[: 1 + number % 3])
            assert stage.request_join("127.0.91.99").code == "unauthenticated"

    assert len(played(act, clock=Slow()).requests) == 1


def test_a_listener_that_stops_does_not_wait_for_whoever_waits_for_mic() -> None:
    async def main() -> None:
        received: list[str] = []

        def come(stage: Stage) -> None:
            try:
                stage.request_join()
            except errors.UnreachableError as problem:
                received.append(problem.message)

        async with anyio.create_task_group() as tasks:
            async with listening_stage() as stage:
                stage.wait = anyio.Event()
                tasks.start_soon(anyio.to_thread.run_sync, come, stage)
                await conditions.eventually(lambda: stage.requests)
                begun = anyio.current_time()
            assert anyio.current_time() - begun < CLOSED_S
        assert len(received) == 1

    anyio.run(main)


def test_a_machine_sends_nothing_to_an_endpoint_of_another_system() -> None:
    """The machine verifies its peer before it sends: what it would prove itself with never leaves it."""

    def act(stage: Stage) -> None:
        with (
            join_client.JoinConnection(stage.place, ADDRESS) as connection,
            pytest.raises(errors.IdentityError) as raised,
        ):
            connection.verify_server("0" * 64)
        assert stage.pin in raised.value.message
        assert "0" * 64 in raised.value.message

    assert played(act).requests == []


def test_a_root_that_is_merely_shown_vouches_for_nobody() -> None:
    """A liar shows the pinned root, which anybody may have, and a certificate of its own."""
    honest, liar = (authority.create_authority(CLUSTER, WALL) for _ in range(2))
    forged = authority.create_identity(liar, names.ServerId("id-c1"), WALL)
    der = ssl.PEM_cert_to_DER_cert(forged.cert_pem.decode())
    with pytest.raises(errors.IdentityError, match="not issued by the CA"):
        join_lines.verify_server(join_lines.ca_fingerprint(honest.ca_pem), (liar.ca_pem, honest.ca_pem), der)
    itself = ssl.PEM_cert_to_DER_cert(honest.ca_pem.decode())
    with pytest.raises(errors.IdentityError, match="does not identify a server"):
        join_lines.verify_server(join_lines.ca_fingerprint(honest.ca_pem), (honest.ca_pem,), itself)


# --- parsers before authentication ------------------------------------------------------------------------------------

PARSERS: dict[str, Callable[[bytes], object]] = {
    "greeting": join_messages.decode_greeting,
    "request": join_messages.decode_request,
    "carried": join_messages.decode_relayed,
    "answer": join_messages.decode_answer,
    "grant": join_messages.decode_grant,
    "leave": join_messages.decode_leave,
}
SEEDS = (
    join_messages.encode(GOOD),
    join_messages.encode(join_messages.Greeting(1, (b"pem",), WALL)),
    join_messages.encode(join_messages.RelayedRequest("10.0.0.1", b"body")),
    join_messages.encode(join_messages.Answer("", b"{}")),
    join_messages.encode(join_messages.LeaveRequest(names.ServerId("id"), b"key", b"signature", True)),
    msgspec.msgpack.encode([[[[]]] * 40]),
    b"\x91" * 3000,
)


def mutants(rng: random.Random) -> Iterator[bytes]:
    for seed in SEEDS:
        yield seed
        for _ in range(150):
            data = bytearray(seed)
            for _ in range(rng.randrange(1, 4)):
                data[rng.randrange(len(data))] = rng.randrange(256)
            yield bytes(data[: rng.randrange(len(data) + 1)]) if rng.random() < 0.5 else bytes(data)


@pytest.mark.parametrize("name", PARSERS)
def test_whatever_comes_is_read_or_refused(name: str) -> None:
    for data in mutants(random.Random(name)):
        with contextlib.suppress(errors.ProtocolError):
            PARSERS[name](data)


def test_texts_that_people_paste_are_read_or_refused() -> None:
    rng = random.Random("lines")
    good = f"tc1.{'a' * 64}.{'b' * 12}.{'c' * 64}"
    assert join_lines.parse(f" {good}\n").text == good
    for _ in range(500):
        text = list(good)
        text[rng.randrange(len(text))] = chr(rng.choice([0, 10, 46, 0x41, 0x660, 0x1F600]))
        with pytest.raises(errors.UsageError) as raised:
            join_lines.parse("".join(text)[: rng.randrange(1, len(text))])
        assert "cccc" not in raised.value.message + raised.value.hint
        with contextlib.suppress(errors.UsageError):
            join_client.parse_address("".join(text)[:30])


def test_files_of_sealed_keys_are_read_or_refused_and_cost_no_more_than_they_may() -> None:
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(passphrases, "COST", 2**4)
        good = passphrases.encrypt(b"secret" * 10, "long enough for this")
    greedy = passphrases._Header(2**30, passphrases.BLOCK, passphrases.LANES, b"s" * 16, b"n" * 12)
    asks = passphrases._File(msgspec.msgpack.encode(greedy), b"x" * 40)
    with pytest.raises(errors.DamagedError, match="unsupported encryption parameters"):
        passphrases.decrypt(passphrases.MAGIC + msgspec.msgpack.encode(asks), b"long enough for this")
    rng = random.Random("sealed")
    for _ in range(200):
        data = bytearray(good)
        at = rng.randrange(len(passphrases.MAGIC) + 8, len(data))
        data[at] ^= 1 << rng.randrange(8)
        with pytest.raises((errors.DamagedError, errors.NotAllowedError)):
            passphrases.decrypt(bytes(data), b"long enough for this")
