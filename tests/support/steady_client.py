"""A program with a default Python client, which writes under a lock and watches while a cluster is changed."""

import contextlib
import subprocess
import types

from tests.support import installation
from tiercast.connection import contexts

PROGRAM = """
import concurrent.futures, select, sys, time, tiercast
client, count, pause_s = tiercast.Client(), 0, 0.0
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
    with client.lock("writer", ttl=float(sys.argv[1])) as lock:
        print("locked", flush=True)
        while not select.select([sys.stdin], [], [], 0.1)[0]:
            count, start = count + 1, time.monotonic()
            assert client.txn([lock.condition], [tiercast.Put("steady/busy", str(count))]).succeeded
            pause_s = max(pause_s, time.monotonic() - start)
    client.txn([], [tiercast.Put("steady/busy", "end"), tiercast.Put("steady/quiet", "end")])
    assert client.get("steady/busy").version == count + 1 > 1
    assert busy.result() == [*map(str, range(1, count + 1)), "end"], busy.result()
    assert quiet.result() == ["end"], quiet.result()
    client.delete("steady/", prefix=True)
    print(pause_s)
finally:
    client.close(watches=True)
"""


class DisturbedError(AssertionError):
    """The program has failed. The message is its error output."""


@contextlib.contextmanager
def running(world, machine, within_s, *, ttl_s=30, python=None, token=""):
    """No write may fail or be repeated, the lock must stay held, and the watches must have no gap or reset. After the
    block, `pause_s` of the result is the duration of the slowest write.
    """
    command = [*world.inside[machine], python or installation.python(), "-c", PROGRAM, str(ttl_s)]
    environment = {contexts.VARIABLE: str(world.context_file), "PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}
    environment |= {"TIERCAST_TOKEN": token} if token else {}
    result = types.SimpleNamespace(pause_s=None)
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen(command, env=environment, text=True, **pipes) as client:
        try:
            if client.stdout.readline() != "locked\n":
                raise DisturbedError(client.communicate(timeout=within_s)[1])
            yield result
            output, errors = client.communicate("\n", within_s)
        finally:
            client.kill()
    if client.returncode:
        raise DisturbedError(errors)
    result.pause_s = float(output)
