"""Runs a temporary Tiercast server for a test suite; see docs/how-to/develop.md."""

import contextlib
import json
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator, Mapping

from tiercast import client, shared
from tiercast.connection.portable import ownership, platforms

_PREFIXES = ("TIERCAST_SERVER", "TIERCAST_CA", "TIERCAST_TOKEN", "TIERCAST_DIR", "TIERCAST_SOCKET", "ETCDCTL_")
"""The environment variables that select a system."""
_HOLDER = "import json, os, sys; print(json.dumps(dict(os.environ)), flush=True); sys.stdin.read()"
"""The command under `tiercast dev`. It reports its variables, and exits when this process does, for whatever reason."""
_MAIN = "from tiercast_cli.start import main; main()"

_lock = ownership.PerProcess(lambda: threading.Lock())  # noqa: PLW0108 gevent may replace the class
_environments: list[Mapping[str, str]] = []
"""While servers run, the original variables, followed by those of each server."""


@contextlib.contextmanager
def server() -> Iterator[client.Client]:
    """Run an empty server, as `tiercast dev` does, and yield a client for it. The server and its keys are removed at
    the end of the block.

    During the block, `os.environ` has the server's variables, so that the code under test and its subprocesses use
    this server too. Raises `UsageError` unless the full package is installed on Linux, and `TiercastError` if the start
    fails.
    """
    if (platform := platforms.name()) != platforms.LINUX:
        raise shared.UsageError(
            f"tiercast.testing does not work on {platform}, because a Tiercast server runs only on Linux",
            hint="run a server in a container or on another machine, and connect to it with `tiercast.Client`",
        )
    argv = [*_find_command(), "dev", "--no-discovery", "--", sys.executable, "-ISc", _HOLDER]
    with (
        tempfile.TemporaryFile() as log,
        subprocess.Popen(  # noqa: S603 Tiercast's own command
            argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, start_new_session=True
        ) as process,
    ):
        try:
            assert process.stdout is not None
            if not (line := process.stdout.readline()):
                process.wait()
                log.seek(0)
                cause = log.read().decode(errors="replace").strip().removeprefix("error: ")
                raise shared.TiercastError(f"`tiercast dev` failed with exit code {process.returncode}: {cause}")
            found = _selecting(json.loads(line))
            own = client.Client(
                servers=found["TIERCAST_SERVER"], ca=found["TIERCAST_CA"], token=found["TIERCAST_TOKEN"]
            )
            with _exported(found), contextlib.ExitStack() as cleanup:
                cleanup.callback(own.close, watches=True)
                yield own
        finally:
            process.terminate()
            process.wait()


def _find_command() -> list[str]:
    """Return the command of the package that contains this module, or else the one on PATH."""
    if (pathlib.Path(__file__).parent.with_name("nodeagent") / "main" / "dev_agent.py").exists():
        return [sys.executable, "-I" if sys.flags.isolated else "-P", "-c", _MAIN]
    if command := shutil.which("tiercast"):
        return [command]
    raise shared.UsageError(
        "tiercast.testing needs the full package `tiercast`, but there is no `tiercast` command on PATH",
        hint="install the full package, for example in another virtual environment, and put its command on PATH",
    )


def _selecting(environment: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in environment.items() if name.startswith(_PREFIXES)}


@contextlib.contextmanager
def _exported(variables: Mapping[str, str]) -> Iterator[None]:
    """Put a server's variables into `os.environ`. If several servers run, the newest one counts."""
    with _lock.get():
        if not _environments:
            _environments.append(_selecting(os.environ))
        _environments.append(variables)
        _replace_variables(variables)
    try:
        yield
    finally:
        with _lock.get():
            _environments.remove(variables)
            _replace_variables(_environments.pop() if len(_environments) == 1 else _environments[-1])


def _replace_variables(variables: Mapping[str, str]) -> None:
    for name in _selecting(os.environ).keys() - variables.keys():
        del os.environ[name]
    os.environ.update(variables)
