"""A name is resolved for every attempt, and a verified address survives a DNS outage and a restart."""

import asyncio  # noqa: TID251 the resolver uses the loop's lookup
import contextlib
import socket

import pytest

from tiercast import errors
from tiercast_core.hop import resolver
from tiercast_core.host import proxy_setting
from tiercast_core.support import tcp

pytestmark = pytest.mark.anyio
NAME = "hq.acme.example"


class Dns:
    def __init__(self):
        self.address, self.responding = "192.0.2.1", asyncio.Event()
        self.responding.set()

    async def getaddrinfo(self, host, port, **_):
        if host != NAME:
            return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (host, port))]
        await self.responding.wait()
        if self.address is None:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (self.address, 0))]


@pytest.fixture
async def dns(monkeypatch):
    fake = Dns()
    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", fake.getaddrinfo)
    yield fake
    fake.responding.set()


HQ, PORTAL = "127.0.0.2", "127.0.0.3"


@pytest.fixture
def port():
    """The head office and a captive portal accept connections on this port."""
    with (
        socket.create_server((HQ, 0)) as head_office,
        socket.create_server((PORTAL, head_office.getsockname()[1])),
    ):
        yield head_office.getsockname()[1]


async def attempt(one, port, trusted=(HQ,)):
    """Connect, and return the peer's address. By default, only the head office passes the handshake."""
    with await one.connect(NAME, port) as connected, contextlib.suppress(OSError):
        peer = connected.getpeername()[0]
        with one.handshake(connected):
            if peer not in trusted:
                raise OSError("wrong certificate")
    return peer


async def test_a_wrong_answer_does_not_replace_a_verified_address_even_after_a_restart(dns, tmp_path, port):
    first, dns.address = resolver.Resolver(tmp_path / "hosts"), HQ
    assert await attempt(first, port) == HQ
    dns.address = PORTAL
    assert [await attempt(first, port) for _ in range(2)] == [PORTAL, HQ]
    dns.address = None
    for one in (first, resolver.Resolver(tmp_path / "hosts")):
        assert await attempt(one, port) == HQ


async def test_a_verified_move_replaces_the_old_address(dns, tmp_path, port):
    (tmp_path / NAME).write_text("127.0.0.9")
    dns.address = HQ
    assert await attempt(resolver.Resolver(tmp_path), port) == HQ
    assert (tmp_path / NAME).read_text() == HQ


@pytest.fixture
def two_servers(port):
    """Both addresses lead to servers of the system. Returns a function that connects, as `attempt` does."""
    return lambda one: attempt(one, port, trusted=(HQ, PORTAL))


@pytest.mark.parametrize("outage", ["error", "silence"])
async def test_without_dns_the_known_addresses_take_turns(dns, tmp_path, monkeypatch, two_servers, outage):
    monkeypatch.setattr(resolver, "LOOKUP_S", 0.01)
    (tmp_path / NAME).write_text(f"{PORTAL}\n{HQ}")
    one, dns.address = resolver.Resolver(tmp_path), None
    if outage == "silence":
        dns.responding.clear()
    assert [await two_servers(one) for _ in range(4)] == [PORTAL, HQ, PORTAL, HQ]


async def test_with_dns_the_answer_always_comes_first(dns, tmp_path, two_servers):
    one, dns.address = resolver.Resolver(tmp_path), HQ
    for _ in range(3):
        (tmp_path / NAME).write_text(f"{PORTAL}\n{HQ}")
        assert await two_servers(one) == HQ


async def test_an_answer_from_before_an_outage_does_not_erase_a_newer_address(dns, tmp_path, monkeypatch, two_servers):
    agent, worker, dns.address = resolver.Resolver(tmp_path), resolver.Resolver(tmp_path), PORTAL
    assert await two_servers(agent) == PORTAL
    dns.address = HQ
    assert await two_servers(worker) == HQ
    monkeypatch.setattr(resolver, "LOOKUP_S", 0.01)
    dns.responding.clear()
    assert {await two_servers(agent) for _ in range(2)} == {HQ, PORTAL}
    assert HQ in (tmp_path / NAME).read_text().split()


async def test_a_slow_answer_drops_the_old_address_after_the_handshake(dns, tmp_path, monkeypatch, port):
    (tmp_path / NAME).write_text("127.0.0.9")
    one, dns.address = resolver.Resolver(tmp_path), HQ
    await one.addresses(NAME)
    monkeypatch.setattr(resolver, "LOOKUP_S", 0.01)
    dns.responding.clear()
    assert await attempt(one, port) == HQ
    dns.responding.set()
    await asyncio.sleep(0)
    assert (tmp_path / NAME).read_text() == HQ


async def test_an_attempt_that_hangs_does_not_hold_up_the_next_one():
    cancelled = asyncio.Event()

    async def hang():
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.set()

    async def refuse():
        raise ConnectionRefusedError

    async def succeed():
        return "a socket"

    assert await tcp.race_connections([(0, hang), (0.01, refuse), (3600, succeed)]) == (2, "a socket")
    await cancelled.wait()
    with pytest.raises(ConnectionRefusedError):
        await tcp.race_connections([(0, refuse), (3600, refuse)])


@pytest.mark.parametrize("status", [b"200 OK", b"403 Forbidden"])
async def test_a_server_without_dns_connects_through_its_proxy(dns, tmp_path, status):
    requests, dns.address = [], None

    async def serve(reader, writer):
        requests.append(await reader.readuntil(b"\r\n\r\n"))
        writer.write(b"HTTP/1.1 " + status + b"\r\n\r\n")
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as proxy:
        address = proxy.sockets[0].getsockname()
        proxy_setting.store(tmp_path, proxy_setting.parse(f"http://ada:hidden@127.0.0.1:{address[1]}"))
        connecting = resolver.Resolver(tmp_path / "hosts").connect(NAME, 7401)
        if status.startswith(b"200"):
            with await connecting as connected:
                assert connected.getpeername() == address
        else:
            with pytest.raises(OSError, match="status 403") as raised:
                await connecting
            assert "hidden" not in str(raised.value)
    assert requests[0].startswith(f"CONNECT {NAME}:7401 ".encode())
    assert b"Proxy-Authorization: Basic" in requests[0]


@pytest.mark.parametrize("url", ["socks5://proxy:1080", "http://ada:hidden@proxy:port"])
def test_an_invalid_proxy_is_rejected_without_showing_its_password(url):
    with pytest.raises(errors.UsageError) as raised:
        proxy_setting.parse(url)
    assert "hidden" not in raised.value.message


async def test_a_failure_without_an_earlier_answer_is_raised(dns, tmp_path):
    (tmp_path / NAME).write_bytes(b"\xff damaged")
    dns.address = None
    with pytest.raises(socket.gaierror):
        await resolver.Resolver(tmp_path).addresses(NAME)


async def test_a_slow_answer_does_not_delay_the_attempt_and_serves_the_next_one(dns, monkeypatch):
    monkeypatch.setattr(resolver, "LOOKUP_S", 0.01)
    one = resolver.Resolver()
    await one.addresses(NAME)
    dns.address = "192.0.2.2"
    dns.responding.clear()
    assert await one.addresses(NAME) == ("192.0.2.1",)
    dns.responding.set()
    await asyncio.sleep(0)
    dns.responding.clear()
    assert await one.addresses(NAME) == ("192.0.2.2",)
    dns.responding.set()
