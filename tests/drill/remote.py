"""The operator runs a command at a branch and copies a file from it, over a slow line that is cut in the middle."""

import contextlib
import json
import os
import threading

from tests.drill import faults
from tests.drill.steps import step

CUT_AFTER_S, CUT_S = 6, 12
FILE_BYTES = 250_000  # 16 s on a slow line
LINES = 20


def _calm_branches(chain):
    return [(name, line) for name in chain.branches if chain.is_calm(name) for line in ("up", "cut")]


@contextlib.contextmanager
def _line(chain, name, state):
    """With the state `cut`, the line is slow during the `with` block, and is cut once."""
    if state == "up":
        yield
        return
    timers = [
        threading.Timer(CUT_AFTER_S, faults.line, (chain, name, "cut")),
        threading.Timer(CUT_AFTER_S + CUT_S, faults.line, (chain, name, "slow")),
    ]
    faults.line(chain, name, "slow")
    for timer in timers:
        timer.start()
    yield
    for timer in timers:
        timer.join()
    faults.reconnect(chain, name)


@step(_calm_branches)
def execute(chain, name, line):
    script = f"id -un; for i in $(seq {LINES}); do echo $i; sleep {int(line == 'cut')}; done"
    with _line(chain, name, line):
        done = chain.run("exec", "--site", name, "-o", "json", "--", "sh", "-c", script)
    expected = ["nobody", *map(str, range(1, LINES + 1))]
    for row in json.loads(done.stdout)["servers"] if done.stdout else ():
        if row["state"] != "offline" and (row["state"], row["output"].split()) != ("succeeded", expected):
            chain.record.violations.append(f"P7: exec reports {row}")


@step(_calm_branches)
def pipe_through(chain, name, line):
    """Data that passes through a command comes back exactly, or the command fails."""
    text = os.urandom(FILE_BYTES // 4).hex()
    with _line(chain, name, line):
        done = chain.run("exec", "--on", f"{name}-b", "-i", "--", "cat", text=text)
    if done.returncode == 0 and done.stdout != text:
        chain.record.violations.append(f"P7: exec -i returned {len(done.stdout)} of {len(text)} bytes with exit code 0")
    elif done.returncode and line == "up" and "offline" not in done.stderr:
        chain.record.violations.append(f"P7: exec -i failed on a working line: {done.stderr[-300:]}")


@step(_calm_branches)
def copy_file(chain, name, line):
    content, copy = os.urandom(FILE_BYTES), chain.root / f"{name}.dump"
    folder = chain.root / f"{name}-b" / "state" / f"{name}-shop2"
    if folder.is_dir():
        (folder / "dump").write_bytes(content)
        with _line(chain, name, line):
            done = chain.run("cp", f"{name}-shop2:dump", copy)
        if "is offline" not in done.stderr and (done.returncode or copy.read_bytes() != content):
            chain.record.violations.append(f"P7: the file of {name} was not copied: {done.stderr[-300:]}")
