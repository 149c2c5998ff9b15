"""Compares the latency of `tiercast.Client` with that of the package `etcd3` on a real etcd.

Both clients run in one child process and take turns, so that they meet the same load. The generated code of `etcd3`
works with a current protobuf only in its pure-Python mode, which slows `etcd3` down.
"""

import asyncio
import importlib
import importlib.util
import json
import os
import pathlib
import shutil
import statistics
import sys
import tempfile
import time

import tiercast
from bench import measures
from bench.demo import cleanup, cluster, observe
from bench.kv import load, systems
from bench.store import etcd
from bench.store.ours import HOST
from coordinator.host import contexts

OURS, THEIRS = "tiercast.Client", "etcd3"


def is_available() -> bool:
    return bool(shutil.which("etcd") and importlib.util.find_spec(THEIRS))


async def measure(running: cluster.World, seconds: float) -> list[measures.Measure]:
    """Return the median time of a put and of a get for each client."""
    environment = {
        **os.environ,
        contexts.VARIABLE: str(running.context_file),
        "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python",
    }
    with tempfile.TemporaryDirectory(prefix="tiercast-bench-") as base:
        member = etcd.Etcd(pathlib.Path(base), 1)
        try:
            await member.start()
            used = load.Used([*cleanup.lasting_pids(running.directory("c1")), *member.pids])
            command = (sys.executable, "-P", "-m", __name__, str(member.port), str(seconds))
            child = await asyncio.create_subprocess_exec(
                *command, env=environment, stdout=asyncio.subprocess.PIPE
            )
            output, _ = await child.communicate()
            if child.returncode:
                raise observe.UnseenError("the comparison of the Python clients has failed")
            medians, child_cpu_s = json.loads(output)
            foreign = used.foreign(child_cpu_s)
        finally:
            await member.close()
    return [
        measures.Measure(
            bench="kv",
            case=f"{name}, 1 client",
            figure=f"{kind}_p50_ms",
            value=round(value, 4),
            foreign=foreign,
        )
        for name, kind, value in medians
    ]


def _main(etcd_port: int, seconds: float) -> None:
    clients = {
        OURS: tiercast.Client(),
        THEIRS: importlib.import_module(THEIRS).client(HOST, etcd_port, timeout=30),
    }
    times: dict[tuple[str, str], list[float]] = {}
    end, number = time.monotonic() + 2 * seconds, 0
    while time.monotonic() < end:
        number += 1
        key = f"{systems.PREFIX}c{number % 10_000}"
        for name, client in clients.items():
            for kind, arguments in (("put", (key, load.VALUE)), ("get", (key,))):
                began = time.perf_counter()
                getattr(client, kind)(*arguments)
                times.setdefault((name, kind), []).append(1000 * (time.perf_counter() - began))
    medians = [(*case, statistics.median(values)) for case, values in times.items()]
    json.dump([medians, time.process_time()], sys.stdout)


if __name__ == "__main__":
    _main(int(sys.argv[1]), float(sys.argv[2]))
