"""Delivers the same backlogs to etcd and to NATS, both without TLS and, unless the load says otherwise, with their
default durability.
"""

import asyncio
import contextlib
import pathlib
import tempfile
import time
from collections.abc import Callable, Collection
from typing import Any

import msgspec

from bench.outbox import workload
from bench.peers import client_group, nats_clients
from bench.propagation import programs
from bench.store import etcd as store_etcd


async def etcd(load: workload.Load) -> workload.Drained:
    """Each branch puts one entry after the other, which keeps its order."""
    backlogs = [[value for part in load.parts() for value in part] for _ in range(load.branches)]
    with tempfile.TemporaryDirectory(prefix="tiercast-bench-") as name:
        server = store_etcd.Etcd(pathlib.Path(name), 1)

        async def deliver(branch: int) -> None:
            for number, value in enumerate(backlogs[branch]):
                await server.put(b"sales/a%d/%027d" % (branch, number), value)

        try:
            await server.start()
            began = time.monotonic()
            await asyncio.gather(*map(deliver, range(load.branches)))
            return workload.Drained(load.branches * load.entries, time.monotonic() - began)
        finally:
            await server.close()


async def _ask(client: nats_clients.Connection, subject: str, request: object) -> dict[str, Any]:
    response = msgspec.json.decode(await client.ask(subject, request), type=dict[str, Any])
    if "error" in response:
        raise programs.FailedError(f"NATS rejected {subject}: {response['error']}")
    return response


async def _await_entries(client: nats_clients.Connection, api: str, entries: int) -> int:
    async with asyncio.timeout(workload.LONGEST_S):
        while (stored := (await _ask(client, f"{api}.STREAM.INFO.SALES", {}))["state"]["messages"]) < entries:  # noqa: ASYNC110 only the server knows
            await asyncio.sleep(workload.POLL_S)
    return int(stored)


class _Client(nats_clients.Connection):
    """Publishes with confirmation, or consumes with an acknowledgement for each message."""

    _confirmed: asyncio.Future[None] | None = None
    _unconfirmed = 0
    server_pid = 0
    _handle: Callable[[bytes], None]

    async def publish(self, subject: str, values: Collection[bytes]) -> None:
        self._confirmed, self._unconfirmed = asyncio.get_running_loop().create_future(), len(values)
        for value in values:
            self.put(subject, value)
        await self._confirmed

    def was_put(self) -> None:
        self._unconfirmed -= 1
        if self._confirmed is not None and not self._unconfirmed:
            self._confirmed.set_result(None)

    async def consume(self, handle: Callable[[bytes], None]) -> None:
        """Have the server push messages, with at most one batch unacknowledged."""
        self._handle = handle
        config = {
            "durable_name": "book",
            "deliver_subject": f"{self._inbox}.watch",
            "ack_policy": "explicit",
            "max_ack_pending": workload.BATCH,
        }
        await _ask(self, "$JS.API.CONSUMER.DURABLE.CREATE.SALES.book", {"stream_name": "SALES", "config": config})

    def delivered(self, value: bytes, reply: bytes) -> None:
        self._handle(value)
        self.transport.write(b"PUB %s 0\r\n\r\n" % reply)


async def _start_nats(
    stack: contextlib.AsyncExitStack, folder: pathlib.Path, name: str, leaf_nodes: str, load: workload.Load
) -> _Client:
    port, settings = client_group.free_port(), folder / f"{name}.conf"
    sync = ", sync_interval: always" if load.is_synced else ""
    settings.write_text(
        f'listen: "127.0.0.1:{port}"\nserver_name: {name}\nleafnodes {{ {leaf_nodes} }}\n'
        f'jetstream {{ store_dir: "{folder / name}", domain: {name}{sync} }}\n'
    )
    server = await programs.start(name, ("nats-server", "-c", str(settings)), folder)
    stack.push_async_callback(server.end)
    stack.callback(server.stop)
    client = await client_group.reached(_Client, port)
    stack.callback(client.transport.abort)
    client.server_pid = server.pid
    return client


async def _start_leaves(stack: contextlib.AsyncExitStack, load: workload.Load) -> tuple[_Client, list[_Client]]:
    """Start a hub, and for each branch a leaf node with a JetStream stream."""
    folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="tiercast-bench-")))
    port, address = client_group.free_port(), workload.BEHIND_LINE if load.is_slow else "127.0.0.1"
    hub = await _start_nats(stack, folder, "hub", f'listen: "127.0.0.1:{port}", no_advertise: true', load)
    remote, leaves = f'remotes: [{{url: "nats://{address}:{port}"}}]', []
    for branch in range(load.branches):
        leaves.append(await _start_nats(stack, folder, f"b{branch}", remote, load))
        await _ask(leaves[-1], "$JS.API.STREAM.CREATE.SALES", {"name": "SALES", "subjects": [f"sales.{branch}"]})
    await asyncio.sleep(5.0 if load.is_slow else 1.0)  # for the last leaf node to connect
    return hub, leaves


async def _collect(hub: nats_clients.Connection, load: workload.Load) -> None:
    """Create the hub's stream, which uses the streams of the branches as its sources."""
    sources = [{"name": "SALES", "external": {"api": f"$JS.b{n}.API"}} for n in range(load.branches)]
    await _ask(hub, "$JS.API.STREAM.CREATE.SALES", {"name": "SALES", "sources": sources})


async def nats_flow(load: workload.Load) -> workload.Drained:
    """Measure from a confirmed publication at a leaf node to a finished handler of a durable consumer at the hub."""
    async with contextlib.AsyncExitStack() as stack:
        (hub, leaves), handler = await _start_leaves(stack, load), workload.Handler(load)
        await _collect(hub, load)
        consume = hub.consume(handler.handle)
        return await handler.time(
            load,
            lambda branch, entries: leaves[branch].publish(f"sales.{branch}", entries.values()),
            consume,
            ([hub.server_pid], [leaf.server_pid for leaf in leaves]),
        )


async def nats(load: workload.Load) -> workload.Drained:
    """Measure from the moment at which the hub begins to collect the backlogs of the leaf nodes."""
    async with contextlib.AsyncExitStack() as stack:
        hub, leaves = await _start_leaves(stack, load)
        for branch, leaf in enumerate(leaves):
            stored = 0
            for part in load.parts():
                for value in part:
                    leaf.put(f"sales.{branch}", value)
                stored = await _await_entries(leaf, "$JS.API", stored + len(part))
        began, skipped, total = time.monotonic(), 0, load.branches * load.entries
        await _collect(hub, load)
        if load.is_slow:
            skipped = await _await_entries(hub, "$JS.API", 1)
            began = time.monotonic()
        await _await_entries(hub, "$JS.API", total)
        return workload.Drained(total - skipped, time.monotonic() - began)
