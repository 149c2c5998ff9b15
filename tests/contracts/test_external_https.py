"""The coordinator's HTTPS client against a service that hangs."""

import contextlib
import socket
import ssl

import anyio
import anyio.to_thread
import pytest
import trustme

from coordinator.external import https
from tests.support import conditions

pytestmark = pytest.mark.anyio
TCP_ESTABLISHED = 1


@pytest.mark.parametrize("sent", [b"", b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"], ids=["silent", "complete"])
async def test_a_cancelled_or_finished_request_closes_its_connection_although_the_service_hangs(sent):
    authority, tls = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(tls)
    route = https.ConnectionOptions(authority.cert_pem.bytes().decode())

    def respond_and_hang():
        connection = sockets.enter_context(tls.wrap_socket(listener.accept()[0], server_side=True))
        connection.recv(4096)
        connection.sendall(sent)
        return connection

    with contextlib.ExitStack() as sockets:
        listener = sockets.enter_context(socket.create_server(("127.0.0.1", 0)))
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(https.request, f"https://127.0.0.1:{listener.getsockname()[1]}", route, {}, None, 9)
            connection = await anyio.to_thread.run_sync(respond_and_hang)
            if not sent:
                tasks.cancel_scope.cancel()
        # A graceful shutdown of TLS would wait 30 seconds for the service.
        await conditions.eventually(
            lambda: connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] != TCP_ESTABLISHED,
            within_s=15,
        )
