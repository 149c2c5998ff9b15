"""Compares bulk writes with etcd, and the commands that read many keys with etcdctl."""

import asyncio
import contextlib
import functools
import os
import statistics
import subprocess
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence

from bench import measures
from bench.demo import observe
from bench.kv import load, single_members, systems

ROUNDS = 5
READ_BYTES = 1024 * 1024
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
        return found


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


def _read_output(process: "subprocess.Popen[str]", end: bytes) -> None:
    assert process.stdout is not None
    with process, contextlib.ExitStack() as stack:
        stack.callback(process.kill)
        tail = b""
        while part := os.read(process.stdout.fileno(), READ_BYTES):
            if end and end in (tail := tail[-len(end) :] + part):
                return
        if process.wait() or end:
            raise observe.UnseenError(f"{process.args!r} has failed: {process.stderr and process.stderr.read()}")
