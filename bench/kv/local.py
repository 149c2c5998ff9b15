"""Measures many programs that watch a server's configuration through its local socket. The socket is served by a
child process, and the watchers run in this process.
"""

import asyncio
import pathlib
import sys
import tempfile
import time

import anyio

from bench import measures
from bench.kv import load
from nodeagent.servershell.local import local_view, view_socket
from tiercast_core import names
from tiercast_core.host import event_loop

EVENT_TIMEOUT_S = 60.0
_ROLES = 10


def view(revision: int) -> local_view.LocalView:
    """Return a sample of the configuration that a server shows to local programs, with ten roles."""
    roles = {
        names.RoleName(f"web{number}"): local_view.LocalRole("process", f"web{number}@n1", "10.2.0.11",
        {"command": ["/bin/true"]})
        for number in range(_ROLES)
    }  # fmt: skip
    return local_view.LocalView(1, revision, f"{revision:064x}", "n1", "north", "placed", "10.2.0.11", roles)


async def measure(watchers: int, changes: int) -> list[measures.Measure]:
    """Measure the memory, the CPU time per change, and the time until all watchers have received a change."""
    with tempfile.TemporaryDirectory(prefix="tiercast-bench-") as directory:
        path = str(pathlib.Path(directory) / "view.sock")
        server = await asyncio.create_subprocess_exec(
            sys.executable, "-P", "-m", "bench.kv.local", path, stdin=asyncio.subprocess.PIPE
        )
        try:
            async with asyncio.timeout(EVENT_TIMEOUT_S):
                while not await _listens(path):  # noqa: ASYNC110 another process does
                    await asyncio.sleep(0.01)
            return await _measure_watchers(server, path, watchers, changes)
        finally:
            server.kill()
            await server.wait()


async def _listens(path: str) -> bool:
    """Return whether a Unix socket accepts connections. Checking for the file is not enough, because the file is
    created before the server listens.
    """
    try:
        _reader, writer = await asyncio.open_unix_connection(path)
    except FileNotFoundError, ConnectionRefusedError:
        return False
    writer.close()
    return True


async def _measure_watchers(
    server: asyncio.subprocess.Process, path: str, watchers: int, changes: int
) -> list[measures.Measure]:
    pids, used = [server.pid], load.Used([server.pid])
    idle_rss_bytes = load.rss_bytes(pids)
    links = []
    for _ in range(watchers):
        reader, writer = await asyncio.open_unix_connection(path)
        writer.write(b'{"watch": "view"}\n')
        await reader.readline()
        links.append((reader, writer))
    with_all = load.rss_bytes(pids)
    assert server.stdin is not None
    durations_s, before = [], load.cpu_s(pids)
    for _ in range(changes):
        began = time.monotonic()
        server.stdin.write(b"\n")
        async with asyncio.timeout(EVENT_TIMEOUT_S):
            await asyncio.gather(*(reader.readline() for reader, _writer in links))
        durations_s.append(time.monotonic() - began)
    figures = {
        "all_told_ms": sorted(durations_s)[len(durations_s) // 2] * 1000,
        "server_cpu_ms_per_change": (load.cpu_s(pids) - before) * 1000 / changes,
        "rss_bytes_per_watcher": (with_all - idle_rss_bytes) / watchers,
    }
    foreign = used.foreign()
    for _reader, writer in links:
        writer.close()
    return [
        measures.Measure(
            bench="kv", case=f"{watchers} local watchers", figure=name, value=round(value, 3), foreign=foreign
        )
        for name, value in figures.items()
    ]


async def serve(path: str) -> None:
    """Serve a sample configuration on a Unix socket. Each line on standard input publishes a new revision, and the
    server stops when the input ends.
    """
    revision = 1
    window = view_socket.LocalViewServer(lambda: (view(revision), b"{}"))
    reader = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(window.serve, path)
        while await reader.readline():
            revision += 1
            window.notify()
        tasks.cancel_scope.cancel()


if __name__ == "__main__":
    event_loop.tune_garbage_collection()
    with asyncio.Runner(loop_factory=event_loop.factory()) as runner:
        runner.run(serve(sys.argv[1]))
