"""Runs server agents as processes under one temporary directory, and controls them with the real command line.

Every process of the demo mentions the temporary directory in its environment, command line or working directory.
`World.end` kills those of them that this process has started, directly or not, before it removes the directory.
"""

import contextlib
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from typing import Self

import msgspec

from bench.demo import addresses, cleanup, observe
from nodeagent.installer import launcher
from tiercast import errors
from tiercast.connection import contexts
from tiercast_core.artifacts import store

COMMAND_S = 120.0
_LOUD = (b'"level":"warning"', b'"level":"error"', b"Traceback", b"error: ")
_INTERRUPTING = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
PREFIX = "tc-"  # short, because the paths of Unix sockets below it are limited


class Ran(msgspec.Struct, frozen=True):
    """The exit code and output of a command that has finished."""

    argv: tuple[str, ...]
    code: int
    out: str
    stderr: str
    took_s: float

    @property
    def last(self) -> str:
        """The last line of the command's standard output."""
        return (self.out.strip().splitlines() or [""])[-1]


class World:
    """The running servers of the demo. Use it as a context manager, which stops every process on exit, even after
    an error.
    """

    def __init__(
        self,
        places: Mapping[str, addresses.ServerAddress] = addresses.PLACES,
        command_s: float | None = None,
        program: str = "",
        *,
        has_short_times: bool = True,
    ) -> None:
        """Create the temporary directory. `places` maps the name of each server that may be started to its site
        and address. `command_s` replaces the default timeout of a command, and `program` this installation's command.
        Without `has_short_times`, programs need as long to count as ready, and stages last as long, as in production.
        """
        self._command_s = command_s or COMMAND_S
        self._addresses, self._program = places, program
        # The example's programs run `tiercast` and `python3`, which may be available only in these folders.
        folders = dict.fromkeys(str(pathlib.Path(path).parent) for path in (command(), sys.executable))
        self.root = pathlib.Path(tempfile.mkdtemp(prefix=PREFIX))
        cleanup.claim(self.root)
        self.context_file = self.root / "contexts.yaml"
        self.shells: dict[str, subprocess.Popen[bytes]] = {}
        self.helpers: list[subprocess.Popen[bytes]] = []
        """The helper programs, such as etcd, that run alongside the servers."""
        self.inside: dict[str, Sequence[str]] = {}
        """The command prefix that starts each server in its own network namespace, by name. The prefix under `""`
        applies to the CLI.
        """
        self._waiting: list[subprocess.Popen[str]] = []
        self._environment = {
            "PATH": os.pathsep.join((*folders, os.environ.get("PATH", os.defpath))),
            "LANG": "C.UTF-8",
            **({"TIERCAST_QUICK_READINESS": "1"} if has_short_times else {}),
            "HOME": str(self.root),
            contexts.VARIABLE: str(self.context_file),
            "TIERCAST_DEFAULT_USER": "root",  # the programs run as the user of the demo, whoever that is
        }
        (self.root / "logs").mkdir()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        before = {item: signal.signal(item, signal.SIG_IGN) for item in _INTERRUPTING}
        try:
            self.end()
        finally:
            for signals, handler in before.items():
                signal.signal(signals, handler)

    def plant(self, code: str) -> None:
        """Make every Python process that the demo starts run `code` first. Tests use this to inject a fault that
        the demo must detect.
        """
        place = self.root / "planted"
        place.mkdir()
        (place / "sitecustomize.py").write_text(code, encoding="utf-8")
        self._environment["PYTHONPATH"] = str(place)

    # --- the command line -------------------------------------------------------------------------------------------

    def run(self, *words: str, is_timed: bool = False) -> Ran:
        """Run a `tiercast` command and wait for it to exit. A timed command starts as a user's command does, with
        the launcher of an installed release. Raises `UnseenError` on a timeout.
        """
        begun = time.monotonic()
        running = self.begin(*words, is_timed=is_timed)
        return self.ended(running, words, begun)

    def begin(self, *words: str, is_timed: bool = False) -> subprocess.Popen[str]:
        """Start a `tiercast` command in the background."""
        running = subprocess.Popen(
            [*self.inside.get("", ()), user_command() if is_timed else self._program or command(), *words],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env=self._environment,
            cwd=self.root,
            start_new_session=True,  # Ctrl-C goes to the demo, which ends its processes in order
        )
        self._waiting.append(running)
        return running

    def ended(self, running: subprocess.Popen[str], words: tuple[str, ...], begun: float) -> Ran:
        """Wait for a background command and return its result. Raises `UnseenError` if it does not finish in
        time.
        """
        try:
            out, stderr = running.communicate(timeout=self._command_s)
        except subprocess.TimeoutExpired:
            raise observe.UnseenError(
                f"`tiercast {' '.join(words)}` did not finish within {self._command_s:g} s"
            ) from None
        self._waiting.remove(running)
        return Ran(words, running.returncode, out, stderr, time.monotonic() - begun)

    # --- servers ----------------------------------------------------------------------------------------------------

    def directory(self, name: str) -> pathlib.Path:
        """Return the data directory of a server."""
        return self.root / name

    def log(self, name: str) -> pathlib.Path:
        """Return the path of a server agent's log."""
        return self.root / "logs" / f"{name}.log"

    def start(self, name: str, identity: pathlib.Path | None = None) -> None:
        """Start a server, which uses its own address for outgoing connections."""
        place = self._addresses[name]
        words = ["server", "run", "--dir", str(self.directory(name)), "--local-address", place.address]
        if identity is not None:
            words += ["--identity", str(identity)]
        with self.log(name).open("ab") as log:
            self.shells[name] = subprocess.Popen(
                [*self.inside.get(name, ()), self._program or command(), *words],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=self._environment,
                cwd=self.root,
                start_new_session=True,
            )

    def launch(self, name: str, argv: list[str]) -> None:
        """Start a helper program, such as etcd, that runs alongside the servers."""
        with self.log(name).open("ab") as log:
            self.helpers.append(
                subprocess.Popen(
                    argv,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    env=self._environment,
                    cwd=self.root,
                    start_new_session=True,
                )
            )

    def stop_helpers(self) -> list[int]:
        """Stop the helper programs that `launch` started, and return their exit statuses. Raises `UnseenError` if a
        program does not exit.
        """
        helpers, self.helpers = self.helpers, []
        for running in helpers:
            running.terminate()
        try:
            return [running.wait(COMMAND_S) for running in helpers]
        except subprocess.TimeoutExpired:
            raise observe.UnseenError("a helper program of the demo did not exit after SIGTERM") from None

    def cut_power(self, names: list[str]) -> int:
        """Kill all processes of these servers. The server agents are killed first, so that they restart nothing."""
        killed = 0
        for name in names:
            shell = self.shells.pop(name)
            shell.kill()
            shell.wait()
            killed += 1
        for name in names:
            killed += cleanup.sweep(self.directory(name))
        return killed

    def ends(self) -> dict[str, int]:
        """Wait until all server agents have exited, and return their exit statuses. Raises `UnseenError` if one
        does not exit.
        """
        statuses = {}
        for name, shell in self.shells.items():
            try:
                statuses[name] = shell.wait(COMMAND_S)
            except subprocess.TimeoutExpired:
                raise observe.UnseenError(f"the server agent of {name} did not exit") from None
        self.shells.clear()
        return statuses

    def fallen(self) -> list[str]:
        """Return the servers whose agent has exited unexpectedly."""
        return [name for name, shell in self.shells.items() if shell.poll() is not None]

    def telling_logs(self) -> list[pathlib.Path]:
        """Return the logs that contain warnings or, if there are none, the logs of the server agents."""
        logs = sorted((*self.root.glob("logs/*.log"), *self.root.glob("*/logs/*.log")))
        loud = [log for log in logs if any(word in _read(log) for word in _LOUD)]
        return loud or [self.log(name) for name in self._addresses]

    def log_ends(self, lines: int) -> str:
        """Return the last lines of the logs that are most likely to explain a failure. Server agents and the processes
        that copy the store are always included, because they can be stuck without a warning.
        """
        always = (*self.root.glob("logs/*.log"), *self.root.glob("*/logs/store-copy.log"))
        return "\n".join(
            f"--- {log}\n" + "\n".join(_read(log).decode(errors="replace").splitlines()[-lines:])
            for log in sorted({*self.telling_logs(), *always})
        )

    # --- clean-up --------------------------------------------------------------------------------------------------

    def end(self) -> None:
        """Kill every process and remove every file. Raises `UnseenError` if that fails."""
        started: list[subprocess.Popen[str] | subprocess.Popen[bytes]] = [
            *self._waiting,
            *self.shells.values(),
            *self.helpers,
        ]
        for running in started:
            with contextlib.suppress(ProcessLookupError):
                running.kill()
            running.wait()
            for pipe in (running.stdout, running.stderr):
                if pipe is not None:
                    pipe.close()
        self._waiting.clear()
        self.shells.clear()
        cleanup.sweep(self.root)
        with contextlib.suppress(OSError):
            store.make_folders_writable(self.root)
        shutil.rmtree(self.root, ignore_errors=True)
        if self.root.exists():
            raise observe.UnseenError(f"the temporary directory {self.root} could not be removed")


def _read(log: pathlib.Path) -> bytes:
    """Return the content of a file, or nothing if the file does not exist."""
    try:
        return log.read_bytes()
    except FileNotFoundError:
        return b""


def user_command() -> str:
    """Return the command that a user runs: the launcher of an installed release, or else `command`. The launcher
    counts only if it would run this version.
    """
    path = pathlib.Path(command())
    version, prefix = path.parent.parent, path.parent.parent.parent.parent
    is_current = version.parent.name == "versions" and launcher.read(prefix)["current"] == version.name
    return str(prefix / "bin" / "tiercast" if is_current else path)


def command() -> str:
    """Return the path of the `tiercast` command of this Python environment. Raises `UsageError` if it is not
    installed.
    """
    result = shutil.which("tiercast", path=str(pathlib.Path(sys.executable).parent))
    if result is None:
        raise errors.UsageError(
            f"the tiercast command was not found next to {sys.executable}",
            hint="install Tiercast into this Python environment",
        )
    return result
