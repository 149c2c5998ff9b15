"""A program with a default Python client, which writes under a lock and watches while a cluster is changed."""

import contextlib
import subprocess

from tests.support import installation
from tiercast.connection import contexts

PROGRAM = """
import concurrent.futures, select, sys, tiercast
client, count = tiercast.Client(), 0
client.delete("steady/", prefix=True)
def follow(watch):
    values = []
    for changes in watch:
        values += ["reset"] if changes.reset else [event.item.text for event in changes.events]
        if values[-1:] in (["end"], ["reset"]):
            return values
watches = [client.watch(key) for key in ("steady/busy", "steady/quiet")]
assert all(next(watch).reset for watch in watches)
busy, quiet = (concurrent.futures.ThreadPoolExecutor().submit(follow, watch) for watch in watches)
try:
    with client.lock("writer", ttl=30) as lock:
        print("locked", flush=True)
        while not select.select([sys.stdin], [], [], 0.1)[0]:
            count += 1
            assert client.txn([lock.condition], [tiercast.Put("steady/busy", str(count))]).succeeded
    client.txn([], [tiercast.Put("steady/busy", "end"), tiercast.Put("steady/quiet", "end")])
    assert client.get("steady/busy").version == count + 1 > 1
    assert busy.result() == [*map(str, range(1, count + 1)), "end"], busy.result()
    assert quiet.result() == ["end"], quiet.result()
finally:
    client.close(watches=True)
"""


@contextlib.contextmanager
def running(world, machine, within_s):
    """No write may fail or be repeated, the lock must stay held, and the watches must have no gap or reset."""
    python = [*world.inside[machine], installation.python(), "-c", PROGRAM]
    environment = {contexts.VARIABLE: str(world.context_file), "PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}
    with subprocess.Popen(python, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:
        try:
            assert client.stdout.readline() == "locked\n"
            yield
            client.communicate("\n", within_s)
        finally:
            client.kill()
    assert client.returncode == 0
