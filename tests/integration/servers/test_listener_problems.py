"""A listener that does not serve, or whose connections keep failing, shows in the report of its role."""

import asyncio
import contextlib
import socket
import ssl
import sys

import anyio
import pytest

import coordinator.api.etcd
from bench import ports
from coordinator.runtime.roles import etcd_relay, mic
from tests.support import conditions, core_roles
from tiercast.common import settings
from tiercast_core import role
from tiercast_core.document import core_params
from tiercast_core.host import error_count, event_loop, unix_socket
from tiercast_core.support import connection_errors, tcp

pytestmark = [pytest.mark.integration, pytest.mark.anyio]


@pytest.fixture(autouse=True)
def quick_retries(monkeypatch):
    monkeypatch.setattr(etcd_relay, "LISTEN_RETRY_S", 0.01)
    monkeypatch.setattr(unix_socket, "CHECK_INTERVAL_S", 0.01)
    monkeypatch.setattr(connection_errors, "NOTIFY_S", 0.0)


def state(instance):
    return instance.report().health, instance.report().code


@contextlib.asynccontextmanager
async def coordinator_of(server, etcd_port):
    params = core_params.MicParams(port=ports.free(), etcd_port=etcd_port)
    async with server.running("mic1", mic.MicRole(), params) as instance:
        async with await anyio.connect_tcp(core_roles.C1, params.port):
            pass  # the coordinator's own port is open in every case
        yield instance


async def test_a_coordinator_is_degraded_until_its_etcd_port_is_free(tmp_path):
    port = ports.free(core_roles.C1)
    with socket.create_server((core_roles.C1, port)) as other:
        async with core_roles.first_server(tmp_path) as (server, _), coordinator_of(server, port) as instance:
            assert state(instance) == ("degraded", "port_taken")
            assert str(port) in instance.report().detail
            other.close()
            await conditions.eventually(lambda: state(instance) == ("healthy", ""))
            async with await anyio.connect_tcp(core_roles.C1, port):
                pass


async def test_a_coordinator_without_the_extra_is_degraded(tmp_path, monkeypatch):
    monkeypatch.delattr(coordinator.api.etcd, "forwarded_writes", raising=False)
    monkeypatch.setitem(sys.modules, "coordinator.api.etcd.forwarded_writes", None)
    async with core_roles.first_server(tmp_path) as (server, _), coordinator_of(server, ports.free()) as instance:
        assert state(instance) == ("degraded", "etcd_unavailable")


async def test_a_coordinator_has_a_warning_until_it_can_open_its_control_socket(tmp_path):
    async with core_roles.first_server(tmp_path) as (server, _):
        obstacle = anyio.Path(settings.ServerDirectoryLayout(server.directory).socket("store"))
        await obstacle.mkdir(parents=True)
        async with coordinator_of(server, None) as instance:
            await conditions.eventually(lambda: state(instance) == ("healthy", role.NOT_LISTENING))
            await obstacle.rmdir()
            await conditions.eventually(lambda: state(instance) == ("healthy", ""))


async def test_the_proxy_of_a_standby_has_a_problem_until_its_port_is_free():
    async def no_leader():
        return None

    proxy = etcd_relay.LeaderProxy(no_leader, None)
    with socket.create_server((core_roles.C1, 0)) as other:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(proxy.run, *other.getsockname())
            await conditions.eventually(lambda: proxy.problem.code == "port_taken")
            assert proxy.problem.health is role.Health.DEGRADED
            other.close()
            await conditions.eventually(lambda: proxy.problem is None)
            await proxy.close()


async def test_a_bug_in_every_grpc_connection_is_counted_and_becomes_a_warning(tmp_path, monkeypatch):
    def broken(*_arguments):
        raise AttributeError("this interpreter lacks a constant")

    client, port = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ports.free()
    client.check_hostname, client.verify_mode = False, ssl.CERT_NONE
    client.set_alpn_protocols(["h2"])

    def connect():
        with (
            contextlib.suppress(OSError),
            client.wrap_socket(socket.create_connection((core_roles.C1, port))) as tls,
        ):
            tls.recv(1)

    params = core_params.MicParams(port=ports.free(), etcd_port=port, etcd_certificates=False)
    async with (
        core_roles.first_server(tmp_path) as (server, _),
        server.running("mic1", mic.MicRole(), params) as instance,
    ):
        monkeypatch.setattr(tcp, "limit_unsent", broken)
        asyncio.get_running_loop().set_exception_handler(event_loop.handle_exception)
        for _ in range(connection_errors.REPEATED):
            await anyio.to_thread.run_sync(connect)
        await conditions.eventually(lambda: state(instance) == ("healthy", role.CONNECTION_ERRORS))
        assert "etcd connections: AttributeError" in instance.report().detail
        assert error_count.read(server.directory) == connection_errors.REPEATED
