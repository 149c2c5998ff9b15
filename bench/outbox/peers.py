"""Delivers the same backlogs to etcd and to NATS, both without TLS and with their default durability."""

import asyncio
import contextlib
import pathlib
import tempfile
import time
from typing import Any

import msgspec

from bench.outbox import workload
from bench.peers import crowd, nats_clients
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


async def _start_nats(
    stack: contextlib.AsyncExitStack, folder: pathlib.Path, name: str, leaf_nodes: str
) -> nats_clients.Connection:
    port, settings = crowd.free_port(), folder / f"{name}.conf"
    settings.write_text(
        f'listen: "127.0.0.1:{port}"\nserver_name: {name}\nleafnodes {{ {leaf_nodes} }}\n'
        f'jetstream {{ store_dir: "{folder / name}", domain: {name} }}\n'
    )
    server = await programs.start(name, ("nats-server", "-c", str(settings)), folder)
    stack.push_async_callback(server.end)
    stack.callback(server.stop)
    client = await crowd.reached(nats_clients.Connection, port)
    stack.callback(client.transport.abort)
    return client


async def nats(load: workload.Load) -> workload.Drained:
    """Each branch is a leaf node with a JetStream stream, which a stream of the hub uses as a source."""
    async with contextlib.AsyncExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="tiercast-bench-")))
        port, address = crowd.free_port(), workload.BEHIND_LINE if load.is_slow else "127.0.0.1"
        hub = await _start_nats(stack, folder, "hub", f'listen: "127.0.0.1:{port}", no_advertise: true')
        remote = f'remotes: [{{url: "nats://{address}:{port}"}}]'
        for branch in range(load.branches):
            leaf = await _start_nats(stack, folder, f"b{branch}", remote)
            await _ask(
                leaf, "$JS.API.STREAM.CREATE.SALES", {"name": "SALES", "subjects": [f"sales.{branch}"]}
            )
            stored = 0
            for part in load.parts():
                for value in part:
                    leaf.put(f"sales.{branch}", value)
                stored = await _await_entries(leaf, "$JS.API", stored + len(part))
        await asyncio.sleep(5.0 if load.is_slow else 1.0)  # for the last leaf node to connect
        sources = [{"name": "SALES", "external": {"api": f"$JS.b{n}.API"}} for n in range(load.branches)]
        began, skipped, total = time.monotonic(), 0, load.branches * load.entries
        await _ask(hub, "$JS.API.STREAM.CREATE.SALES", {"name": "SALES", "sources": sources})
        if load.is_slow:
            skipped = await _await_entries(hub, "$JS.API", 1)
            began = time.monotonic()
        await _await_entries(hub, "$JS.API", total)
        return workload.Drained(total - skipped, time.monotonic() - began)
