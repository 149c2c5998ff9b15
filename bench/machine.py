"""Describes the machine on which figures were measured."""

import os
import pathlib
import platform
import shutil
import subprocess
import tempfile
import time

import msgspec

from bench.peers import jars
from tiercast.common import clock
from tiercast_cli.console.output import printing
from tiercast_core import program

SYNCS = 20
VERSIONS = {
    "etcd": "etcd --version",
    "redis": "redis-server --version",
    "cc": "cc --version",
    "nats": "nats-server --version",
    "salt": "salt --version",
    "java": "java --version",
}


class Machine(msgspec.Struct, frozen=True, kw_only=True):
    """The description of the machine, which is saved once per run, before the figures."""

    machine: str
    """The model of the processor."""
    cores: int
    memory_bytes: int
    kernel: str
    python: str
    fsync_ms: float
    """The median time of an fsync of 4 KiB in the run's directory, on the idle machine."""
    day: str = ""
    """The date of the run in UTC."""
    tiercast: str = ""
    """The version of Tiercast that was measured."""
    versions: dict[str, str]
    """The versions of the installed third-party programs that the benchmarks use, such as etcd."""


def described(directory: pathlib.Path | None) -> Machine:
    """Collect this machine's hardware and software details. This also measures the fsync latency in `directory`."""
    versions = {name: text for name, words in VERSIONS.items() if (text := _version(words))}
    return Machine(
        machine=_processor(),
        cores=os.cpu_count() or 1,
        memory_bytes=os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"),
        kernel=platform.release(),
        python=platform.python_version(),
        fsync_ms=round(_fsync_ms(directory), 3),
        day=printing.format_time(clock.SystemClock().wall())[:10],
        tiercast=program.VERSION,
        versions=versions | ({"zookeeper": result} if (result := jars.version()) else {}),
    )


def _processor() -> str:
    try:
        lines = pathlib.Path("/proc/cpuinfo").read_text().splitlines()
    except OSError:
        return platform.machine()
    models = [line.split(":", 1)[1].strip() for line in lines if line.startswith("model name")]
    return models[0] if models else platform.machine()


def _fsync_ms(directory: pathlib.Path | None) -> float:
    with tempfile.NamedTemporaryFile(dir=directory) as file:
        took = []
        for _ in range(SYNCS):
            file.write(bytes(4096))
            file.flush()
            began = time.monotonic()
            os.fsync(file.fileno())
            took.append(time.monotonic() - began)
    return sorted(took)[SYNCS // 2] * 1000


def _version(words: str) -> str:
    command = words.split()
    if shutil.which(command[0]) is None:
        return ""
    text = subprocess.run(command, capture_output=True, text=True, timeout=10, check=False).stdout
    return (text.splitlines() or [""])[0][:120]


def words(where: Machine) -> str:
    """Describe the machine's hardware, kernel and Python version in one line."""
    day = f"{where.day}: " if where.day else ""
    version = f"Tiercast {where.tiercast}, " if where.tiercast else ""
    return (
        f"{day}{version}{where.machine}, {where.cores} cores, {where.memory_bytes / 2**30:.0f} GiB, "
        f"Linux {where.kernel}, Python {where.python}, fsync of 4 KiB {where.fsync_ms:.2f} ms"
    )
