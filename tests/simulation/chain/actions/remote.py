"""The operator runs commands at a branch and copies files from and to it, while the line may be cut."""

import collections
import os
import pathlib
import signal

from tests.simulation.chain import document, records, registry
from tests.simulation.chain.actions import lines
from tests.simulation.linux import launcher
from tests.simulation.linux.kernel import KERNEL

GONE_WITHIN_S = 90
"""A command ends at most this long after its caller: the server waits a minute for the coordinator."""
PROGRAM = f"{document.BIN}/inspect"
FILE_BYTES = 40_000
OUTPUT = "disk is fine\n" * 300


def _require(condition, problem):
    if not condition:
        raise records.BrokenPromiseError("P7", problem)


def allow(world):
    if "exec" not in world.document:
        world.apply(lambda wanted: wanted.update(exec={"user": str(os.geteuid()), "upload": True}))
        world.wait(3)


def install(seconds):
    """Install a program that prints, and exits after some seconds. Return its processes by server."""
    started = collections.defaultdict(list)

    def start(process, command):
        started[process.machine.name].append(process)
        os.write(command.output, OUTPUT.encode())
        process.handlers[signal.SIGTERM] = lambda: KERNEL.end(process, -signal.SIGTERM)
        KERNEL.after(seconds, KERNEL.end, process, 0, process=process)

    pathlib.Path("bin", "inspect").touch(0o755)
    launcher.PROGRAMS["inspect"] = start
    return started


def _cut_soon(world, site, after_s, seconds):
    if seconds:
        KERNEL.after(after_s, lines.cut_line, world, site, seconds, "both")


@registry.action(weight=1, site=registry.site, seconds=(2, 1000), cut_s=(0, 12, 70))
def execute(world, site, seconds, cut_s):
    """A command runs at most once on each server, its reported result is true, and it does not outlive its caller."""
    allow(world)
    started = install(seconds)
    _cut_soon(world, site, KERNEL.random.uniform(0, 1), cut_s)
    words = ("--site", site, "--timeout", "100s", "-o", "json", "--", PROGRAM)
    result = world.tiercast("exec", *words)
    for row in result.json()["servers"] if result.output else ():
        runs = started[row["server"]]
        _require(len(runs) <= 1, f"the command ran {len(runs)} times: {row}")
        if row["state"] in {"offline", "forbidden", "not-started"}:
            _require(not runs, f"the command ran, but exec reports {row}")
        if row["state"] == "succeeded":
            _require([run.status for run in runs] == [0], f"the command did not succeed: {row}")
            _require(row["truncated"] or row["output"] == OUTPUT, f"the output is wrong: {row}")
    everywhere = [run for runs in started.values() for run in runs]
    world.wait_for(GONE_WITHIN_S, lambda: not any(run.is_alive for run in everywhere))
    world.final_checks.append(lambda: "a command has outlived its caller" * any(run.is_alive for run in everywhere))


@registry.action(weight=1, site=registry.site, cut_s=(0, 12, 70))
def copy_file(world, site, cut_s):
    """A copy is either complete and equal to the file, or it is not there."""
    allow(world)
    for role in document.roles_like(world.document, "shop", site)[:1]:
        server = world.servers[document.places(world.document)[role][1]]
        folder, content = pathlib.Path(server.directory, "state", role), KERNEL.random.randbytes(FILE_BYTES)
        if folder.is_dir():
            (folder / "dump").write_bytes(content)
            copy = pathlib.Path(f"dump-{site}")
            copy.unlink(missing_ok=True)
            _cut_soon(world, site, KERNEL.random.uniform(0, 0.3), cut_s)
            status = world.tiercast("cp", f"{role}:dump", copy, "--timeout", "100s").status
            _require(
                not copy.exists() if status else copy.read_bytes() == content,
                f"cp of {role} exits with {status}",
            )


@registry.action(weight=1, site=registry.site, cut_s=(0, 12, 70))
def upload_file(world, site, cut_s):
    """The destination holds the old file or the whole new one, and the new one if the command has succeeded."""
    allow(world)
    for role in document.roles_like(world.document, "shop", site)[:1]:
        server = world.servers[document.places(world.document)[role][1]]
        target, content = (
            pathlib.Path(server.directory, "state", role, "prices"),
            KERNEL.random.randbytes(FILE_BYTES),
        )
        if target.parent.is_dir():
            target.write_bytes(b"old")
            pathlib.Path("prices").write_bytes(content)
            _cut_soon(world, site, KERNEL.random.uniform(0, 0.3), cut_s)
            status = world.tiercast("cp", "prices", f"{role}:", "--timeout", "100s").status
            if target.exists():
                allowed = (content, b"old") if status else (content,)
                _require(target.read_bytes() in allowed, f"cp to {role} exits with {status}")
