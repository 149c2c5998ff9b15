"""Real processes for tests: a launcher, a clock, a place, conditions to wait on, and a check that nobody is left."""

import pathlib
import sys

from nodeagent.supervision import orphans
from tiercast_core import effects
from tiercast_core.host import procfs

WAIT_S = 60.0


def python(script: str, *words: str) -> tuple[str, ...]:
    return (sys.executable, "-S", "-c", script, *words)


def command(directory: pathlib.Path, *argv: str, **environment: str) -> effects.Command:
    return effects.Command(
        argv=argv,
        environment={"PATH": "/usr/bin:/bin", **environment},
        directory=str(directory),
        log_path=str(directory / "out.log"),
    )


def marked(directory: pathlib.Path) -> tuple[int, ...]:
    """Pids of all that bear the mark of this node's directory."""
    return tuple(process.pid for process in orphans.find_processes(directory))


def runs(pid: int) -> bool:
    found = procfs.stat(pid)
    return found is not None and found.is_running
