"""Two programs use the Python client at the head office while its coordinators restart."""

import json
import subprocess
import sys
import uuid

from tests.drill import chain as chains
from tests.drill import faults, network
from tests.drill.steps import always, step

ROUNDS = 20
CONTENDER = """
import os, sys, time, tiercast
prefix, name, rounds = sys.argv[1:]
client = tiercast.Client(retry=180)
for number in range(int(rounds)):
    with client.lock("locks/" + prefix, ttl=60):
        os.mkdir("holder")  # fails if the other contender holds the lock too
        client.put(f"{prefix}{name}{number}", "")
        time.sleep(0.2)
        os.rmdir("holder")
"""
WATCHER = """
import sys, tiercast
keys = []
for changes in tiercast.Client(retry=180).watch(sys.argv[1], prefix=True):
    keys = ([] if changes.reset else keys) + [event.item.key for event in changes.events]
    if len(keys) >= int(sys.argv[2]):
        break
print(*keys)
"""


def _stored(chain, prefix):
    result = chain.run("kv", "get", prefix, "--prefix", "-o", "json")
    return [] if result.returncode else json.loads(result.stdout)["items"]


@step(always)
def contend_through_restart(chain):
    """Each put has one effect, the lock has one holder, and the watch delivers every change once."""
    folder = chain.root / f"direct-{uuid.uuid4().hex[:8]}"
    folder.mkdir()
    prefix = f"{folder.name}/"

    def start(source, *arguments):
        return subprocess.Popen(
            [*network.inside(network.HEAD_OFFICE), sys.executable, "-c", source, prefix, *map(str, arguments)],
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, cwd=folder,
            env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "TIERCAST_CONTEXT_FILE": str(chain.root / "contexts.yaml")},
        )  # fmt: skip

    programs = [start(WATCHER, 2 * ROUNDS), start(CONTENDER, "a", ROUNDS), start(CONTENDER, "b", ROUNDS)]
    try:
        if not chains.until(lambda: _stored(chain, prefix), 60):
            raise chains.SetupError("the programs write no keys")
        faults.reboot_head_office(chain)
        chains.until(lambda: all(program.poll() is not None for program in programs), 300)
    finally:
        for program in programs:
            program.kill()
        outputs = [program.communicate()[0] for program in programs]
    versions = {item["key"]: item["version"] for item in _stored(chain, prefix)}
    if any(program.returncode for program in programs):
        chain.record.violations.append(f"keys: a program has failed: {[text[-300:] for text in outputs]}")
    elif set(versions.values()) != {1} or sorted(outputs[0].split()) != sorted(versions):
        chain.record.violations.append(f"keys: the store has {versions}, and the watch got {outputs[0]}")
