"""After a rotation of the CA has ended: a certificate of the old one opens nothing, and what it had opened ends, with
no restart.

The other ports have the same in other places: those where no certificate is requested (the join endpoint, WS) show a
certificate of the newest CA (`test_ws_certificate`), and the sockets of a machine know no certificates.
"""

import asyncio  # noqa: TID251 links are asyncio's
import contextlib
import pathlib
from collections.abc import AsyncIterator, Callable

import msgspec
import pytest

from coordinator.api.etcd import client_certificates, service
from coordinator.runtime import server_state
from coordinator.runtime.store import member_setup
from coordinator.store import membership
from coordinator.store.backends.raft import messages as raft
from coordinator.store.backends.raft import transport
from coordinator.store.backends.raft.disk import journal
from tests.security import store_peers
from tests.support import conditions, mic_world
from tiercast import errors
from tiercast.common import clock
from tiercast_core import names
from tiercast_core.hop import credentials, dial, driver, link, serve
from tiercast_core.host import disk
from tiercast_core.propagation import mirror
from tiercast_core.propagation.protocol import events, messages
from tiercast_core.trust import authority, certificates, signing

ADDRESS = "127.0.88.5"
WAIT_S = 60.0
WALL = clock.SystemClock().wall()
PARENT, CHILD = names.ServerId("id-parent"), names.ServerId("id-child")
CLUSTER = names.ClusterId("c1")


class Rotation:
    """Two CAs, the second certified by the first."""

    def __init__(self) -> None:
        self.old = authority.create_authority(CLUSTER, WALL)
        self.new = self.old.with_new_ca(WALL)
        self.roots = (self.old.ca_pem, self.new.ca_pem)
        self.keys = {PARENT: certificates.new_key(), CHILD: certificates.new_key()}

    def identity(self, of: authority.Authority, server: names.ServerId) -> authority.Identity:
        key = self.keys[server]
        made = authority.issue_server_certificate(of, server, certificates.public_pem(key), WALL)
        return authority.Identity(server, CLUSTER, key, made, of.ca_pem)

    def own(self, of: authority.Authority, server: names.ServerId) -> credentials.Credentials:
        return credentials.Credentials(self.identity(of, server), clock.SystemClock(), self.roots)


class LinkRecorder:
    """The events that a tier receives from its links."""

    def __init__(self) -> None:
        self.links: list[link.Link] = []
        self.reasons: list[str] = []

    def opened(self, made: link.Link) -> None:
        self.links.append(made)
        made.authenticated()

    def received(self, made: link.Link, frame: messages.AnyFrame) -> None: ...

    def closed(self, made: link.Link, reason: str) -> None:
        self.reasons.append(reason)


class Silent:
    """A machine that only lets links stand."""

    deadline = float("inf")

    def __init__(self) -> None:
        self.received: list[object] = []

    def handle(self, event: object, _now: float) -> tuple[object, ...]:
        self.received.append(event)
        return (events.Authenticated(event.link),) if isinstance(event, events.ChildConnected | events.Opened) else ()

    def drained(self, _link: names.LinkId, _now: float) -> tuple[object, ...]:
        return ()

    def gone(self) -> list[str]:
        return [one.reason for one in self.received if isinstance(one, events.Disconnected)]


@contextlib.asynccontextmanager
async def parent_of(own: credentials.Credentials) -> AsyncIterator[tuple[Silent, serve.Server]]:
    machine = Silent()
    env = driver.DriverEnv(clock.SystemClock(), clock.SystemRandom(), own)
    one = driver.Driver(machine, env, lambda _output: None)
    server = await one.listen(ADDRESS, 0)
    try:
        yield machine, server
    finally:
        await one.close("the test ends")
        assert not own._watching


def test_a_port_of_a_hop_gives_up_an_old_ca_with_all_that_it_has_opened() -> None:
    """The links that stand are the one thing that a new context does not reach."""

    async def main() -> None:
        rotation = Rotation()
        own = rotation.own(rotation.new, PARENT)
        async with parent_of(own) as (machine, server):
            old, new = (rotation.own(one, CHILD) for one in (rotation.old, rotation.new))
            ends = [LinkRecorder(), LinkRecorder()]
            for who, reported in zip((old, new), ends, strict=True):
                await dial.dial(ADDRESS, server.port, who, reported)
            await conditions.eventually(lambda: server.connections == 2 and not server.unauthenticated_count)
            own.trust(rotation.roots[1:])
            await conditions.eventually(lambda: ends[0].reasons and machine.gone())
            assert machine.gone() == ["the peer's certificate was issued by a retired CA"]
            late = LinkRecorder()
            with contextlib.suppress(errors.TiercastError):  # in TLS 1.3 the child is done first
                await dial.dial(ADDRESS, server.port, old, late)
                await conditions.eventually(lambda: late.reasons)
            await dial.dial(ADDRESS, server.port, new, LinkRecorder())
            await conditions.eventually(lambda: server.connections == 2)
            assert ends[1].reasons == []

    asyncio.run(main())


def test_a_child_leaves_a_parent_whose_certificate_is_of_a_ca_that_has_gone(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(driver, "WEED_S", 0.05)

    async def main() -> None:
        rotation = Rotation()
        server = await serve.serve(ADDRESS, 0, rotation.own(rotation.old, PARENT), LinkRecorder())
        own, machine = rotation.own(rotation.new, CHILD), Silent()
        env = driver.DriverEnv(clock.SystemClock(), clock.SystemRandom(), own)
        one = driver.Driver(machine, env, lambda _output: None)
        parent = events.Parent(names.ServerName("parent"), ADDRESS, server.port)
        one.act((events.Dial(1, parent, 0.0),))
        await conditions.eventually(lambda: any(isinstance(event, events.Opened) for event in machine.received))
        own.trust(rotation.roots[1:])
        await conditions.eventually(machine.gone)
        one.act((events.Dial(2, parent, 0.0),))
        await conditions.eventually(lambda: any(isinstance(event, events.DialFailed) for event in machine.received))
        await one.close("the test ends")
        await server.close("the test ends")

    asyncio.run(main())


def test_a_handshake_that_began_before_the_ca_went_opens_nothing_after_it() -> None:
    async def main() -> None:
        rotation = Rotation()
        own = rotation.own(rotation.new, PARENT)
        before = own.server_context
        own.trust(rotation.roots[1:])
        own.__dict__["server_context"] = before
        report = LinkRecorder()
        server = await serve.serve(ADDRESS, 0, own, report)
        late = LinkRecorder()
        await dial.dial(ADDRESS, server.port, rotation.own(rotation.old, CHILD), late)
        await conditions.eventually(lambda: late.reasons)
        assert report.links == []
        await server.close("the test ends")

    asyncio.run(main())


class Member:
    """One member of a store at its port, and the other one as it comes to it."""

    def __init__(self, directory: pathlib.Path, rotation: Rotation) -> None:
        members = [
            membership.MemberId(f"t{number}", server, ADDRESS) for number, server in enumerate((PARENT, CHILD), 1)
        ]
        self.members = tuple(one.member for one in members)
        self.rotation = rotation
        self.own = rotation.own(rotation.new, PARENT)
        first = rotation.old.initial_trust_bundle()
        body = signing.Keyring.from_trusted_bundle(first, CLUSTER).body
        content = mirror.Content(mirror.SignedTrust(first, msgspec.structs.replace(body, roots=rotation.roots)))
        root = disk.DirectoryDisk(directory)
        local_state = server_state.ServerState(root, self.own.identity, first, content, None, self.own)
        group = member_setup.group_settings(
            journal.Identity(CLUSTER, self.members[0], self.members), local_state, clock.SystemClock()
        )
        self.port, other = store_peers.free_port(), store_peers.free_port()
        addresses = {self.members[0]: (ADDRESS, self.port), self.members[1]: (ADDRESS, other)}
        placed = msgspec.structs.replace(group, addresses=addresses)
        self.received = store_peers.FrameRecorder()
        self.transport = transport.Transport(self.members[0], CLUSTER, placed, self.received, clock.SystemRandom())

    async def come(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """As the other one, with a certificate of the old CA."""
        context = self.rotation.own(self.rotation.old, CHILD).client
        reader, writer = await asyncio.open_connection(ADDRESS, self.port, ssl=context, server_hostname="")
        reported = transport.Hello(transport.PROTOCOL, CLUSTER, self.members[1])
        for frame in (reported, raft.ReadIndexRequest(7)):
            writer.write(store_peers.framed(msgspec.msgpack.encode(frame)))
        return reader, writer


FAULTS: dict[str, Callable[[Member], object]] = {
    "its CA has gone": lambda one: one.own.trust(one.rotation.roots[1:]),
    "it is revoked": lambda one: one.own.trust(one.rotation.roots, (CHILD,)),
    "its machine was replaced": lambda one: one.own.trust(
        one.rotation.roots, (signing.revoked_key(one.rotation.own(one.rotation.old, CHILD).identity.key_digest),)
    ),
    "its key has changed": lambda one: one.own.pins.update({CHILD: lambda _key: False}),
}


@pytest.mark.parametrize("problem", FAULTS)
def test_the_port_of_the_store_gives_up_whoever_is_no_member_any_more(
    problem: str, tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transport, "CERT_CHECK_INTERVAL_S", 0.05)

    async def closed(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async with asyncio.timeout(WAIT_S):
            with contextlib.suppress(OSError):
                assert await reader.read() == b""
        writer.transport.abort()

    async def main() -> None:
        one = Member(tmp_path, Rotation())
        await one.transport.start()
        try:
            ends = await one.come()
            async with asyncio.timeout(WAIT_S):
                await one.received.first.wait()
            FAULTS[problem](one)
            await closed(*ends)
            with contextlib.suppress(OSError):
                await closed(*await one.come())
            assert len(one.received.frames) == 1
        finally:
            await one.transport.close()

    asyncio.run(main())


class Context:
    """Of a request in gRPC, what is looked at."""

    def __init__(self, pem: bytes) -> None:
        self._pem = pem

    def auth_context(self) -> dict[str, tuple[bytes, ...]]:
        return {client_certificates.AUTH_PROPERTY: (self._pem,)}


@pytest.mark.anyio
async def test_etcds_api_asks_with_every_request_for_the_key_and_the_ca_of_the_machine() -> None:
    """Whoever had the old CA's key could make itself a certificate of any server; of that only the name was
    looked at.
    """
    world = mic_world.World()
    async with world.running() as (served, _tree):
        key = certificates.new_key()
        server = await world.enroll(served, "c2", certificates.signing_request(key, "c2").decode())
        request = service.Service(served)

        async def ask(of: authority.Authority, private: bytes) -> None:
            pem = authority.issue_server_certificate(of, server, certificates.public_pem(private), WALL)
            await request.certificates.token_id(Context(pem))

        await ask(world.authority, key)
        with pytest.raises(errors.NotAllowedError, match="key does not match"):
            await ask(world.authority, certificates.new_key())
        later = world.authority.with_new_ca(WALL)
        with pytest.raises(errors.NotAllowedError, match="a retired CA"):
            await ask(later, key)
