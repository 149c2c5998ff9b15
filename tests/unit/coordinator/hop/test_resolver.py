"""A name is resolved for every attempt, and the last good answer survives a DNS outage and a restart."""

import asyncio  # noqa: TID251 the resolver uses the loop's lookup
import socket

import pytest

from coordinator.hop import resolver

pytestmark = pytest.mark.anyio
NAME = "hq.acme.example"


class Dns:
    def __init__(self):
        self.address, self.responding = "192.0.2.1", asyncio.Event()
        self.responding.set()

    async def getaddrinfo(self, *_, **__):
        await self.responding.wait()
        if self.address is None:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (self.address, 0))]


@pytest.fixture
async def dns(monkeypatch):
    fake = Dns()
    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", fake.getaddrinfo)
    return fake


async def test_the_newest_answer_is_used_when_dns_fails_even_after_a_restart(dns, tmp_path):
    first = resolver.Resolver(tmp_path / "hosts")
    assert await first.addresses(NAME) == ("192.0.2.1",)
    dns.address = "192.0.2.2"
    assert await first.addresses(NAME) == ("192.0.2.2",)
    dns.address = None
    for one in (first, resolver.Resolver(tmp_path / "hosts")):
        assert await one.addresses(NAME) == ("192.0.2.2",)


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
