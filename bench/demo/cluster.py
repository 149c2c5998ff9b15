"""Runs server agents as processes under one temporary directory, and controls them with the real command line.

Every process that is started here, and each of its children, mentions the temporary directory in its environment,
command line or working directory. `end` uses that to kill all of them before it removes the directory.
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
from coordinator import errors
from coordinator.artifacts import store
from coordinator.host import contexts

COMMAND_S = 120.0
_LOUD = (b'"level":"warning"', b'"level":"error"', b"Traceback", b"error: ")
_INTERRUPTING = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
PREFIX = "tc-"  # short, because the paths of Unix sockets below it are limited


class Ran(msgspec.Struct, frozen=True):
    """A command that has ended."""

    words: tuple[str, ...]
    code: int
    out: str
    talk: str
    took_s: float

    @property
    def last(self) -> str:
        """The last line of its output."""
        return (self.out.strip().splitlines() or [""])[-1]


class World:
    """The running servers. A context manager: leaving it ends every process, also after an error."""

    def __init__(self, places: Mapping[str, addresses.Place] = addresses.PLACES) -> None:
        """`places` are the servers that it may run, by name."""
        self._places = places
        self.root = pathlib.Path(tempfile.mkdtemp(prefix=PREFIX))
        self.context_file = self.root / "contexts.yaml"
        self.shells: dict[str, subprocess.Popen[bytes]] = {}
        self.beside: list[subprocess.Popen[bytes]] = []
        """Processes beside the servers."""
        self.inside: dict[str, Sequence[str]] = {}
        """What starts a server in a network of its own, by name; under `""` the command line."""
        self._waiting: list[subprocess.Popen[str]] = []
        self._environment = {
            # the example's programs run `python3`, which may be available only here
            "PATH": f"{pathlib.Path(sys.executable).parent}:{os.environ.get('PATH', os.defpath)}",
            "LANG": "C.UTF-8",
            "HOME": str(self.root),
            contexts.VARIABLE: str(self.context_file),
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
        """Let every Python that is started here run this first: a fault that observers must notice."""
        place = self.root / "planted"
        place.mkdir()
        (place / "sitecustomize.py").write_text(code, encoding="utf-8")
        self._environment["PYTHONPATH"] = str(place)

    # --- the command line -------------------------------------------------------------------------------------------

    def run(self, *words: str) -> Ran:
        """Run one command to its end. Raises `UnseenError` on a timeout."""
        begun = time.monotonic()
        running = self.begin(*words)
        return self.ended(running, words, begun)

    def begin(self, *words: str) -> "subprocess.Popen[str]":
        """Start one command in the background."""
        running = subprocess.Popen(
            [*self.inside.get("", ()), command(), *words],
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

    def ended(self, running: "subprocess.Popen[str]", words: tuple[str, ...], begun: float) -> Ran:
        """The result of a command in the background. Raises `UnseenError`."""
        try:
            out, talk = running.communicate(timeout=COMMAND_S)
        except subprocess.TimeoutExpired:
            raise observe.UnseenError(
                f"`tiercast {' '.join(words)}` did not finish within {COMMAND_S:g} s"
            ) from None
        self._waiting.remove(running)
        return Ran(words, running.returncode, out, talk, time.monotonic() - begun)

    # --- servers ----------------------------------------------------------------------------------------------------

    def directory(self, name: str) -> pathlib.Path:
        """Directory of a server."""
        return self.root / name

    def log(self, name: str) -> pathlib.Path:
        """Log of its ServerShell."""
        return self.root / "logs" / f"{name}.log"

    def start(self, name: str, identity: pathlib.Path | None = None) -> None:
        """Run a server; its outgoing connections come from its own address."""
        place = self._places[name]
        words = ["server", "run", "--dir", str(self.directory(name)), "--local-address", place.address]
        if identity is not None:
            words += ["--identity", str(identity)]
        with self.log(name).open("ab") as log:
            self.shells[name] = subprocess.Popen(
                [*self.inside.get(name, ()), command(), *words],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=self._environment,
                cwd=self.root,
                start_new_session=True,
            )

    def launch(self, name: str, argv: list[str]) -> None:
        """Run a program beside the servers."""
        with self.log(name).open("ab") as log:
            self.beside.append(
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

    def end_beside(self) -> list[int]:
        """End the programs of `launch`; returns their exit statuses. Raises `UnseenError` where one does not end."""
        beside, self.beside = self.beside, []
        for running in beside:
            running.terminate()
        try:
            return [running.wait(COMMAND_S) for running in beside]
        except subprocess.TimeoutExpired:
            raise observe.UnseenError("an auxiliary process did not exit") from None

    def cut_power(self, names: list[str]) -> int:
        """Kill all processes of these servers at once, ServerShells first so that none restarts anything."""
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
        """Exit status of every ServerShell, once they have ended. Raises `UnseenError` where one does not."""
        statuses = {}
        for name, shell in self.shells.items():
            try:
                statuses[name] = shell.wait(COMMAND_S)
            except subprocess.TimeoutExpired:
                raise observe.UnseenError(f"the server agent of {name} did not exit") from None
        self.shells.clear()
        return statuses

    def fallen(self) -> list[str]:
        """Servers whose ServerShell has ended unexpectedly."""
        return [name for name, shell in self.shells.items() if shell.poll() is not None]

    def telling_logs(self) -> list[pathlib.Path]:
        """Logs with warnings; without any, those of the ServerShells."""
        logs = sorted((*self.root.glob("logs/*.log"), *self.root.glob("*/logs/*.log")))
        loud = [log for log in logs if any(word in _read(log) for word in _LOUD)]
        return loud or [self.log(name) for name in self._places]

    def log_ends(self, lines: int) -> str:
        """The last lines of each of these logs."""
        return "\n".join(
            f"--- {log}\n" + "\n".join(_read(log).decode(errors="replace").splitlines()[-lines:])
            for log in self.telling_logs()
        )

    # --- clean-up --------------------------------------------------------------------------------------------------

    def end(self) -> None:
        """Kill every process and remove every file. Raises `UnseenError` where that fails."""
        started: list[subprocess.Popen[str] | subprocess.Popen[bytes]] = [
            *self._waiting,
            *self.shells.values(),
            *self.beside,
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
            store.unprotect(self.root)
        shutil.rmtree(self.root, ignore_errors=True)
        if self.root.exists():
            raise observe.UnseenError(f"{self.root} cannot be removed")


def _read(log: pathlib.Path) -> bytes:
    """Its content; nothing where it has been removed or was never written."""
    try:
        return log.read_bytes()
    except FileNotFoundError:
        return b""


def command() -> str:
    """Path of the `tiercast` command of this Python. Raises `UsageError`."""
    result = shutil.which("tiercast", path=str(pathlib.Path(sys.executable).parent))
    if result is None:
        raise errors.UsageError(
            f"the tiercast command was not found next to {sys.executable}",
            hint="install Tiercast into this Python environment",
        )
    return result
