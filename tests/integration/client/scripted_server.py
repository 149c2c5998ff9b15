"""An HTTPS server that answers the Python clients from a script."""

import asyncio
import ssl

import pytest
import trustme
from aiohttp import web

import tiercast
from tests.support import conditions
from tiercast import aio

WITHIN_S = 60


class Server:
    """Has one outbox with three entries, and a lock that another client holds."""

    def __init__(self):
        self.entries, self.leases, self.writes, self.transports = ["1", "2", "3"], set(), [], []
        self.waiting = self.dropped_responses = 0
        self.items = [{"key": "/kv/held/1", "value": "1", "create_revision": 1, "lease": 1}]
        self.error_pages = []

    async def respond(self, request):
        if request.path.endswith("/endpoints"):  # the server offers no direct connection
            return web.json_response({})
        if request.transport not in self.transports:
            self.transports.append(request.transport)
        body = await request.json() if request.can_read_body else {}
        action = getattr(self, f"on_{request.path.rpartition('/')[2]}", self.hang)
        result = await action(request, body)
        return self.error_pages.pop() if self.error_pages else web.json_response(result)

    async def hang(self, _request, _body):
        self.waiting += 1
        try:
            await asyncio.Future()
        finally:
            self.waiting -= 1

    async def on_keys(self, _request, _body):
        return {"revision": 5, "items": self.items}

    async def on_put(self, request, body):
        return await self.on_txn(request, body)

    async def on_txn(self, request, _body):
        self.writes.append(request.headers["Idempotency-Key"])
        if self.dropped_responses:
            self.dropped_responses -= 1
            request.transport.abort()
        return {"revision": 7}

    async def on_leases(self, _request, body):
        self.leases.add(1)
        return {"lease": 1, "ttl_s": body["ttl_s"], "left_s": body["ttl_s"]}

    async def on_keepalive(self, _request, _body):
        return {}

    async def on_revoke(self, _request, _body):
        self.leases.clear()
        return {}

    async def on_take(self, request, body):
        self.entries = [entry for entry in self.entries if entry != body.get("done")]
        if self.entries and not body.get("skip"):
            return {"id": self.entries[0], "item": {"key": self.entries[0]}}
        return await self.hang(request, body) if body.get("wait_s", 0) > 5 else {}


@pytest.fixture
async def server(tmp_path):
    authority, scripted = trustme.CA(), Server()
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(tls)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", scripted.respond)
    runner = web.AppRunner(app, handler_cancellation=True)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=tls).start()
    scripted.settings = {"servers": f"127.0.0.1:{runner.addresses[0][1]}", "ca": str(tmp_path / "ca.pem")}
    scripted.client = aio.Client(tiercast.Client(**scripted.settings))
    yield scripted
    scripted.client.close()
    await conditions.eventually(lambda: not runner.server.connections)
    await runner.cleanup()
