"""A running coordinator or site relay opens, moves and closes its etcd port."""

import socket
import ssl
import time

import aiohttp
import anyio
import anyio.streams.tls
import msgspec
import pytest

from bench import ports
from coordinator.ic import ic, relay_etcd
from coordinator.runtime.roles import etcd_listener, etcd_relay, mic
from tests.support import conditions, core_roles
from tiercast_core import role
from tiercast_core.document import core_params
from tiercast_core.trust import authority, certificates

pytestmark = [pytest.mark.integration, pytest.mark.anyio]
ROLES = pytest.mark.parametrize(
    ("kind", "params"), [(mic.MicRole, core_params.MicParams), (ic.IcRole, core_params.IcParams)], ids=["mic", "ic"]
)


@pytest.fixture
async def server(tmp_path, monkeypatch):
    monkeypatch.setattr(etcd_relay, "LISTEN_RETRY_S", 0.01)
    monkeypatch.setattr(relay_etcd, "RENEWAL_CHECK_S", 0.01)
    async with core_roles.first_server(tmp_path) as (first, _):
        yield first


async def change(instance, **changes):
    old = instance._params
    assert await instance.apply(old, msgspec.structs.replace(old, **changes)) == role.AppliedHot()


async def reaches(instance, health, code=""):
    await conditions.eventually(lambda: (instance.report().health, instance.report().code) == (health, code))


def is_open(port):
    with socket.socket() as probe:
        return probe.connect_ex((core_roles.C1, port)) == 0


@ROLES
async def test_the_etcd_port_opens_moves_and_closes_without_a_restart(server, kind, params):
    own, first, second = ports.several(3)
    async with server.running("role", kind(), params(port=own)) as instance:
        driver = instance._driver
        for port in (first, second, first, None):
            await change(instance, etcd_port=port)
            await reaches(instance, "healthy")
            assert [one for one in (first, second) if is_open(one)] == ([port] if port else [])
        assert instance._driver is driver
        assert isinstance(await instance.apply(params(port=own), params(port=first)), role.RestartNeeded)


@ROLES
async def test_a_role_is_degraded_until_its_new_etcd_port_is_free_or_withdrawn(server, kind, params):
    with socket.create_server((core_roles.C1, ports.free(core_roles.C1))) as other:
        port = other.getsockname()[1]
        async with server.running("role", kind(), params(port=ports.free())) as instance:
            await change(instance, etcd_port=port)
            await reaches(instance, "degraded", "port_taken")
            await change(instance, etcd_port=None)
            await reaches(instance, "healthy")
            await change(instance, etcd_port=port)
            await reaches(instance, "degraded", "port_taken")
            other.close()
            await reaches(instance, "healthy")
            assert is_open(port)


async def test_a_client_without_a_certificate_loses_its_connection_when_certificates_are_required(server):
    own, port = ports.several(2)
    trust = ssl.create_default_context(cafile=server.directory / "identity" / "ca.pem")
    params = core_params.MicParams(port=own, etcd_port=port, etcd_certificates=False)
    async with server.running("mic1", mic.MicRole(), params) as instance, aiohttp.ClientSession() as session:

        async def version():
            async with session.get(f"https://{core_roles.C1}:{port}/version", ssl=trust) as response:
                return await response.json()

        assert "etcdserver" in await version()
        await change(instance, etcd_certificates=True)
        with pytest.raises(aiohttp.ClientError):
            await version()
        await change(instance, etcd_certificates=False)
        assert "etcdserver" in await version()


@pytest.mark.parametrize("days", [60, -60])
async def test_a_certificate_from_a_wrong_clock_is_replaced_once_the_clock_is_right(server, monkeypatch, days):
    own, port = ports.several(2)
    trust = ssl.create_default_context(cafile=server.directory / "identity" / "ca.pem")
    params = core_params.MicParams(port=own, etcd_port=port, etcd_certificates=False)
    async with server.running("mic1", mic.MicRole(), params) as instance, aiohttp.ClientSession() as session:
        listener, wrong = instance._etcd._port, time.time() + days * 86400
        with monkeypatch.context() as patched:
            patched.setattr(type(listener._context.clock), "wall", lambda _self: wrong)
            from_wrong_clock = listener._current_tls()
        async with session.get(f"https://{core_roles.C1}:{port}/version", ssl=trust) as response:
            assert (response.status, listener._current_tls() == from_wrong_clock) == (200, False)


async def test_the_coordinator_accepts_forwarded_writes_only_while_it_has_an_etcd_port(server):
    async with server.running("mic1", mic.MicRole(), core_params.MicParams(port=ports.free())) as instance:
        for port in (ports.free(), None):
            await change(instance, etcd_port=port)
            assert (instance._running.mic.write_keys is None) == (port is None)


async def test_a_change_does_not_wait_for_a_campaign(server):
    port = ports.free()
    async with server.running("mic1", mic.MicRole(), core_params.MicParams(port=ports.free())) as instance:
        async with instance._campaign_lock:
            await change(instance, etcd_port=port)
        assert is_open(port)


async def test_the_plain_port_opens_and_closes_in_place_and_does_not_hold_up_the_other(server):
    own, port = ports.several(2)
    async with server.running("mic1", mic.MicRole(), core_params.MicParams(port=own, etcd_port=port)) as instance:
        with socket.create_server((core_roles.C1, ports.free(core_roles.C1))) as other:
            plain = other.getsockname()[1]
            await change(instance, etcd_plain_port=plain)
            await reaches(instance, "degraded", "port_taken")
            assert is_open(port)
        await reaches(instance, "healthy")
        async with (
            aiohttp.ClientSession() as session,
            session.get(f"http://{core_roles.C1}:{plain}/readyz") as response,
        ):
            assert await response.text() == "ok\n"
        await change(instance, etcd_plain_port=None)
        assert (is_open(port), is_open(plain)) == (True, False)


async def test_clients_of_its_host_name_get_the_operators_certificate_also_after_a_renewal(server, monkeypatch):
    monkeypatch.setattr(etcd_listener, "RELOAD_S", 0.01)
    (own, port), now, identity = ports.several(2), time.time(), server.directory / "identity"
    files, operator = [server.directory / "own.crt", server.directory / "own.key"], authority.create_authority("x", now)

    def issue(*names):
        key = certificates.new_key()
        files[1].write_bytes(key)
        files[0].write_bytes(authority.issue_https(operator, certificates.public_pem(key), [], list(names), now))

    async def handshake(name, ca_pem, protocol):
        """Return the negotiated protocol, once the server has accepted the client's certificate."""
        trust = ssl.create_default_context(cadata=ca_pem.decode())
        trust.load_cert_chain(identity / "server.pem", identity / "server.key")
        trust.set_alpn_protocols([protocol])
        async with await anyio.connect_tcp(
            core_roles.C1, port, ssl_context=trust, tls_hostname=name, tls_standard_compatible=False
        ) as stream:
            await stream.send(b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n")
            assert await stream.receive()
            return stream.extra(anyio.streams.tls.TLSAttribute.alpn_protocol)

    async with server.running("mic1", mic.MicRole(), core_params.MicParams(port=own, etcd_port=port)) as instance:
        await change(instance, certificate=str(files[0]), certificate_key=str(files[1]))
        await reaches(instance, "degraded", "certificate")
        issue("etcd.example.org")
        await reaches(instance, "healthy")
        for protocol in ("h2", "http/1.1"):
            assert await handshake("etcd.example.org", operator.ca_pem, protocol) == protocol
            assert await handshake(core_roles.C1, (identity / "ca.pem").read_bytes(), protocol) == protocol
        issue("*.example.net")
        await conditions.eventually(lambda: handshake("kv.example.net", operator.ca_pem, "h2"), ignoring=(OSError,))
        anonymous = ssl.create_default_context(cadata=operator.ca_pem.decode())
        async with aiohttp.ClientSession() as session:
            with pytest.raises(aiohttp.ClientError):
                await session.get(
                    f"https://{core_roles.C1}:{port}/livez", ssl=anonymous, server_hostname="kv.example.net"
                )
