"""Simulates servers that each run one program with settings, for a real coordinator.

A server is enrolled, and has an agent's two connections with mutual TLS: one for revisions and requests, and one for
published keys. It connects without a site relay, verifies no signature and stores nothing.
"""

import asyncio
import contextlib
import time
from collections.abc import Callable
from typing import Final

import msgspec

import tiercast
from bench.demo import observe
from bench.kv import site_values, systems
from bench.propagation import drivers, lean_agents, receipts
from tiercast import errors
from tiercast.api import base, readers
from tiercast.common import limits
from tiercast.connection import api_client
from tiercast.connection.portable import runtimes
from tiercast_core import names
from tiercast_core.hop import credentials, link, tls_transport
from tiercast_core.hop.keys import connection
from tiercast_core.propagation import operations
from tiercast_core.propagation.keys import messages as key_messages
from tiercast_core.propagation.keys import reader_table
from tiercast_core.propagation.protocol import messages, wire
from tiercast_core.support import tcp
from tiercast_core.trust import authority, certificates

KEY: Final = f"{site_values.FOLDER}price"
_COORDINATOR: Final = systems.C1.address, limits.PORT_MIC
_RUNNING_S: Final = 3600.0  # before the benchmark, so that no program is on probation


class Server(lean_agents.Agent):
    """A server whose program takes each value of `KEY` at once. `on_value` can make the program reject it."""

    def __init__(self, client: tiercast.Client, name: str, bodies: lean_agents.Bodies) -> None:
        """Enrol the server, which the document must list."""
        key = certificates.new_key()
        request = msgspec.json.encode(base.Enroll(name, certificates.signing_request(key, name).decode()))
        ask = api_client.post(f"{api_client.ADMIN}/servers", request, "")
        own = runtimes.run(client._api.send(ask)).as_(base.Enrolled)  # noqa: SLF001 as a command does
        cluster, pems = names.ClusterId(own.cluster), (key, own.certificate_pem.encode(), own.ca_pem.encode())
        super().__init__(cluster, receipts.Receipts(), link.Counters(), bodies)
        identity = authority.Identity(names.ServerId(own.server_id), cluster, *pems)
        self._credentials, self._admission = credentials.Credentials(identity, drivers.CLOCK), own.admission
        self._keys, self._stored = connection.Connection(self._take_keys), (0, 0)
        self._held: dict[int, reader_table.Query] = {}
        self._started_at, self._is_rejecting = time.monotonic() - _RUNNING_S, False
        self.value = b""
        self.on_value: Callable[[Server], None] = lambda _server: None

    async def run(self, connected: asyncio.Event) -> None:
        """Stay connected until cancelled. Raises `UnseenError` if the coordinator closes the connection."""
        with contextlib.ExitStack() as stack:
            socket = await tcp.connect(*_COORDINATOR)
            await tls_transport.start(socket, self._credentials.client, self, server_side=False)
            stack.callback(self._transport.abort)
            await self._keys.dial(_COORDINATOR, self._credentials)
            stack.callback(self._keys.transport.abort)
            self._keys.send(
                msgspec.msgpack.encode(key_messages.Hello(self._admission, False, key_messages.NOWHERE, {}))
            )
            if await asyncio.shield(self.welcomed):
                connected.set()
                await asyncio.shield(self.lost)
        raise observe.UnseenError("the coordinator has disconnected a simulated server")

    def reject(self) -> None:
        """Reject the present value, and announce the failure."""
        self._is_rejecting = True
        self._send(messages.Ask(self._stored[1], operations.SETTINGS_FAILED.name, "", True, b""))

    def _take(self, payload: bytes | memoryview) -> None:
        match wire.decode(payload):
            case messages.Ask(number, operations.READERS.name, data=data):
                self._held[number] = query = operations.READERS.decode_request(data)
                if query.wait_s and self._stored[1] < query.revision:
                    asyncio.get_running_loop().call_later(query.wait_s, self._list_program, number)
                else:
                    self._list_program(number)
            case messages.Ask(number):
                self._send(messages.Answer(number, errors.NotAllowedError.code, True, b""))
            case frame:
                super()._take(payload)
                if isinstance(frame, messages.Heartbeat):
                    self.beat()

    def _take_keys(self, message: bytes) -> None:
        update = key_messages.UPDATE.decode(message)
        if update.head:
            self._stored = key_messages.HEAD.decode(key_messages.SIGNED_HEAD.decode(update.head).head).position[:2]
        for entry in (entry for patch in update.patches for entry in patch.puts):
            if entry.key.endswith(KEY.encode()) and entry.value != self.value:
                self.value, self._is_rejecting = entry.value, False
                self.on_value(self)
        for number in [number for number, query in self._held.items() if query.revision <= self._stored[1]]:
            self._list_program(number)
        if update.wants_ack:
            self._keys.send(msgspec.msgpack.encode(key_messages.Ack(self._stored)))

    def _list_program(self, number: int) -> None:
        if (query := self._held.pop(number, None)) is None or self.lost.done():
            return
        verdict = readers.REJECTED if self._is_rejecting else readers.CURRENT
        state = readers.WAITING if self._stored[1] < query.revision else verdict
        program = readers.Reader(
            prefix=query.prefix, host="", program="till", pid=1, state=state, revision=self._stored[1], account="0",
            running_s=time.monotonic() - self._started_at,
        )  # fmt: skip
        response = reader_table.ServerReaders(*self._stored, {state: 1}, (program,))
        self._send(messages.Answer(number, "", True, operations.READERS.encode_response(response)))
