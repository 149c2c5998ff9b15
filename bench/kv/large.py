"""Compares bulk writes and large values with etcd, and the commands that read many keys with etcdctl."""

import asyncio
import contextlib
import functools
import os
import statistics
import subprocess
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence

import grpc
from aetcd.rpc import rpc_pb2, rpc_pb2_grpc

from bench import measures
from bench.demo import observe
from bench.kv import load, settings, single_members, systems

ROUNDS = 5
READ_BYTES = VALUE_BYTES = 1024 * 1024
GETS = 100
RELAY_PORT = 2479
_PREFIX, _WRITTEN = f"{systems.PREFIX}read/", f"{systems.PREFIX}written/"
_LISTING, _WATCH = ("get", _PREFIX, "--prefix"), ("watch", _PREFIX, "--prefix", "--rev", "1")
_COMMANDS = {
    "export": (("export", _PREFIX), (*_LISTING, "-w", "json")),
    "listing": (_LISTING, _LISTING),
    "listing as YAML": ((*_LISTING, "-o", "yaml"), (*_LISTING, "-w", "json")),
    "watch from the start": (_WATCH, _WATCH),
}
"""The arguments of `tiercast kv`, and those of etcdctl."""
_OPTIONS = {"bulk writes": (), "bulk writes, published": ("--publish",), "bulk writes, with history": ("--history",)}
"""The options of `tiercast kv configure` for the written prefix."""

_Member = single_members.Member


async def measure(keys: int) -> list[measures.Measure]:
    """Return the median times for reading this many keys, and for writing a tenth of them."""
    async with single_members.start() as members:
        found, last = [], single_members.key(keys - 1, _PREFIX)
        for member in members:
            await member.wait_for_port()
            await member.write_keys(keys, load.VALUE, _PREFIX)
        for case, commands in _COMMANDS.items():
            end = last if commands[0] == _WATCH else b""
            runs = {one: functools.partial(_run, one, words, end) for one, words in zip(members, commands, strict=True)}
            found += await _take_turns(f"{case}, {keys:,} keys", runs)
        for number, (case, options) in enumerate(_OPTIONS.items()):
            prefix, count = f"{_WRITTEN}{number}/", max(1, keys // 10)
            if options:
                await _run(members[0], ("configure", prefix, *options, "--yes"), b"")
            writes = {one: functools.partial(one.write_keys, count, load.VALUE, prefix) for one in members}
            found += await _take_turns(f"{case}, {count:,} keys", writes)
        found += await _compare_gets(*members)
    return [*found, await _measure_relay()]


async def _compare_gets(ours: _Member, theirs: _Member) -> list[measures.Measure]:
    """Read one binary value with each blocking Python client. That of etcd calls gRPC without any wrapper."""
    assert ours.world is not None
    key, value = f"{systems.PREFIX}binary", os.urandom(VALUE_BYTES)

    async def repeat(get: Callable[[], bytes | None]) -> None:
        if any(get() != value for _ in range(GETS)):
            raise observe.UnseenError("a get did not return the value that was written")

    with (
        contextlib.closing(settings.Operator(ours.world, 0).client) as client,
        grpc.insecure_channel(theirs.endpoint.address, (("grpc.enable_http_proxy", 0),)) as channel,
    ):
        stub, request = rpc_pb2_grpc.KVStub(channel), rpc_pb2.RangeRequest(key=key.encode())
        client.put(key, value)
        stub.Put(rpc_pb2.PutRequest(key=key.encode(), value=value))
        gets = {
            ours: functools.partial(repeat, lambda: item.data if (item := client.get(key)) else None),
            theirs: functools.partial(repeat, lambda: stub.Range(request).kvs[0].value),
        }
        return await _take_turns(f"{GETS} gets of 1 MiB, in Python", gets)


async def _measure_relay() -> measures.Measure:
    """Return the resident memory of an idle site relay with an etcd port."""
    async with systems.ours() as world:
        relay = f"  ic1: {{type: ic, order: 1, params: {{etcd_port: {RELAY_PORT}}}}}\nstructure:"
        text = systems.DOCUMENT.replace("tiercast/1", "tiercast/2").replace("structure:", relay)
        (world.root / "relay.yaml").write_text(text.replace("ws1]", "ws1, ic1]"), encoding="utf-8")
        await asyncio.to_thread(systems.succeed, world, "apply", "relay.yaml", "--yes")
        size_kib = observe.resident_kib(observe.holder((systems.C1.address, RELAY_PORT)).pid)
    return measures.Measure(bench="kv", case="relay with an etcd port", figure="rss_bytes", value=1024 * size_kib)


async def _take_turns(case: str, runs: Mapping[_Member, Callable[[], Awaitable[None]]]) -> list[measures.Measure]:
    used, children_s = load.Used([pid for one in runs for pid in one.pids()]), sum(os.times()[2:4])
    times: dict[str, list[float]] = {one.name: [] for one in runs}
    for _ in range(ROUNDS):
        for member, run in runs.items():
            began = time.monotonic()
            await run()
            times[member.name].append(time.monotonic() - began)
    foreign = used.foreign(sum(os.times()[2:4]) - children_s)
    medians = {name: round(statistics.median(own), 3) for name, own in times.items()}
    return [
        measures.Measure(bench="kv", case=f"{name}, {case}", figure="elapsed_s", value=seconds, foreign=foreign)
        for name, seconds in medians.items()
    ]


async def _run(member: _Member, words: Sequence[str], end: bytes) -> None:
    """Run a command until it exits or, if it is a watch, until it has printed `end`."""
    assert member.begin_command is not None
    await asyncio.to_thread(_read_output, member.begin_command(*words), end)


def _read_output(process: subprocess.Popen[str], end: bytes) -> None:
    assert process.stdout is not None
    with process, contextlib.ExitStack() as stack:
        stack.callback(process.kill)
        tail = b""
        while part := os.read(process.stdout.fileno(), READ_BYTES):
            if end and end in (tail := tail[-len(end) :] + part):
                return
        if process.wait() or end:
            raise observe.UnseenError(f"{process.args!r} has failed: {process.stderr and process.stderr.read()}")
