"""Measures the time from a put to the reload of a program, for `kv render --watch` and for `etcdctl watch`.

Each watcher writes, compares, syncs, checks and renames a file, and then runs the same reload command, which copies the
file to the benchmark's pipe. The watchers take turns, so that they meet the same load.
"""

import asyncio
import contextlib
import functools
import os
import pathlib
import shutil
import statistics
import time
from collections.abc import Awaitable, Callable, Sequence

import tiercast
from bench import measures
from bench.demo import cleanup, cluster, observe
from bench.kv import load, systems
from bench.store import etcd
from bench.store.ours import HOST
from tiercast import aio, errors
from tiercast.connection import contexts
from tiercast_cli.keys.render import schedule

REMOTE, LOCAL, BASELINE = "kv render", "kv render --local", "etcdctl watch"
RELOAD_S = 30.0
_WARM_UP = 3
_CHECK = "/usr/bin/test -s"  # not the shell's built-in, because a real check is a program
_SCRIPT = f"""
value=${{ETCD_WATCH_VALUE#?}}
printf 'value %s\\n' "${{value%?}}" > "$0.new"
cmp -s "$0.new" "$0" && exit
sync "$0.new" && {_CHECK} "$0.new" && mv "$0.new" "$0" && exec cat "$0"
"""
"""etcdctl passes the value in quotation marks, which the script removes."""


class _Watcher:
    """A watching process, the function that changes its key, and the measured times."""

    def __init__(self, process: asyncio.subprocess.Process, put: Callable[[str], Awaitable[object]]) -> None:
        self.process, self._put = process, put
        self.times_ms: list[float] = []

    async def change(self, value: str, timeout_s: float = RELOAD_S) -> None:
        assert self.process.stdout is not None
        began = time.perf_counter()
        await self._put(value)
        async with asyncio.timeout(timeout_s):
            while (line := await self.process.stdout.readline()) != f"value {value}\n".encode():
                if not line:
                    raise observe.UnseenError("a watcher has exited")
        self.times_ms.append(1000 * (time.perf_counter() - began))

    async def wait_until_watching(self) -> None:
        """`etcdctl watch` misses the puts before its start, and does not say when it has started."""
        for number in range(int(RELOAD_S)):
            with contextlib.suppress(TimeoutError):
                return await self.change(f"start{number}", 1.0)
        raise observe.UnseenError("a watcher does not run its reload command")


async def measure(changes: int) -> list[measures.Measure]:
    """Return the median and the 90th percentile for each watcher."""
    if not (shutil.which("etcd") and shutil.which("etcdctl")):
        raise errors.UsageError("etcd and etcdctl are not installed", hint="install etcd-server and etcd-client")
    async with systems.ours() as running, contextlib.AsyncExitStack() as stack:
        member = etcd.Etcd(running.root, 1)
        stack.push_async_callback(member.close)
        await member.start()
        watchers = await _start_watchers(running, member, stack)
        for watcher in watchers.values():
            await watcher.wait_until_watching()
        pids = [watcher.process.pid for watcher in watchers.values()]
        used = load.Used([*cleanup.lasting_pids(running.directory("c1")), *member.pids, *pids])
        for number in range(_WARM_UP + changes):
            for watcher in watchers.values():
                await asyncio.sleep(schedule.QUIET_S / 2)  # the changes of one key must not form a burst
                await watcher.change(str(number))
        foreign = used.foreign()
    return [
        measures.Measure(
            bench="kv", case=f"{name}, put to reload", figure=figure, value=round(value, 3), foreign=foreign
        )
        for name, watcher in watchers.items()
        for times in [sorted(watcher.times_ms[-changes:])]
        for figure, value in (
            ("reload_p50_ms", statistics.median(times)),
            ("reload_p90_ms", times[changes * 9 // 10]),
        )
    ]


async def _start_watchers(
    running: cluster.World, member: etcd.Etcd, stack: contextlib.AsyncExitStack
) -> dict[str, _Watcher]:
    document = running.root / "published.yaml"
    published = systems.DOCUMENT.replace("tiercast/1", "tiercast/2") + "keys: {publish: [local/]}\n"
    document.write_text(published, encoding="utf-8")
    await asyncio.to_thread(systems.succeed, running, "apply", str(document), "--yes")
    saved = contexts.read(running.context_file)
    context, authority = saved.contexts[saved.current], running.root / "ca.pem"
    authority.write_text(context.ca, encoding="utf-8")
    client = aio.Client(tiercast.Client(servers=context.servers, ca=authority, token=context.token))
    stack.callback(client.close)
    watchers = {}
    for name, folder, options in (
        (REMOTE, "remote", ()),
        (LOCAL, "local", ("--dir", running.directory("c1"))),
    ):
        template, file = running.root / f"{folder}.j2", running.root / f"{folder}.conf"
        template.write_text(f"value {{{{ key('{folder}/value', '') }}}}\n", encoding="utf-8")
        arguments = ("--watch", *options, template, file, "--check", f"{_CHECK} {{file}}", "--", "cat", file)
        process = await start(running, (cluster.command(), "kv", "render", *arguments), stack)
        watchers[name] = _Watcher(process, functools.partial(client.put, f"{folder}/value"))
    script = ("sh", "-c", _SCRIPT, running.root / "etcd.conf")
    process = await start(
        running, ("etcdctl", f"--endpoints={HOST}:{member.port}", "watch", "value", "--", *script), stack
    )
    watchers[BASELINE] = _Watcher(process, lambda value: member.put(b"value", value.encode()))
    return watchers


async def start(
    running: cluster.World, arguments: Sequence[str | pathlib.Path], stack: contextlib.AsyncExitStack
) -> asyncio.subprocess.Process:
    """Start a process whose output is a pipe. Closing `stack` kills the process."""
    process = await asyncio.create_subprocess_exec(
        *arguments,
        env={"PATH": os.environ.get("PATH", os.defpath), contexts.VARIABLE: str(running.context_file)},
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.DEVNULL,
    )

    async def stop() -> None:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()

    stack.push_async_callback(stop)
    return process
