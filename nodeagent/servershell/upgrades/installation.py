"""Gives the server agent access to the versions that are installed side by side, and to the launcher's state."""

import contextlib
import fcntl
import os
import pathlib
import shutil
import sys
from collections.abc import Container
from typing import Protocol

import anyio
import msgspec

from coordinator import errors, program
from coordinator.artifacts import release
from nodeagent.installer import install, launcher
from nodeagent.servershell.upgrades import upgrade


class Installation(Protocol):
    """The installed versions of one server. Every method can raise `OSError`."""

    @property
    def platform(self) -> str: ...

    def installed(self) -> str:
        """Return the version that was last installed by hand, or an empty string if it is gone."""

    def has(self, version: str) -> bool: ...

    def read(self) -> upgrade.State: ...

    def write(self, state: upgrade.State) -> None: ...

    async def stage(self, files: pathlib.Path) -> None:
        """Install the release in the folder `files` without using it. Raises `RefusedError` if that fails."""

    def tidy(self, needed: Container[str]) -> None:
        """Adopt the launcher of the running version, and remove the versions that nothing needs or runs."""


def is_launched() -> bool:
    """Return whether the parent of this process is the launcher of a release."""
    return os.environ.get(launcher.VARIABLE) == str(os.getppid())


def find() -> Installation | None:
    """Return the installation, or None if this process was not started by the launcher of a release."""
    folder = release.own_folder()
    return SideBySide(folder.parents[2]) if folder is not None and is_launched() else None


class SideBySide:
    """The installation that `nodeagent.installer` has made."""

    def __init__(self, prefix: pathlib.Path) -> None:
        self._prefix = prefix
        self.platform = install.this_platform()

    def installed(self) -> str:
        version = launcher.installed(self._prefix)
        return version if self.has(version) else ""

    def has(self, version: str) -> bool:
        return launcher.is_complete(self._prefix, version)

    def read(self) -> upgrade.State:
        try:
            state = msgspec.convert(launcher.read(self._prefix), upgrade.State)
        except msgspec.ValidationError:
            return upgrade.State(program.VERSION)
        if state.current == program.VERSION:
            return state
        failure = upgrade.Failure(state.current, "the launcher could not record the cause")
        return upgrade.State(program.VERSION, failure=failure if state.trial else None)

    def write(self, state: upgrade.State) -> None:
        launcher.write(self._prefix, msgspec.to_builtins(state))

    async def stage(self, files: pathlib.Path) -> None:
        command = [sys.executable, "-I", str(files / "install.py"), "--stage", "--prefix", str(self._prefix)]
        child = await anyio.run_process(command, check=False)
        if child.returncode:
            lines = [
                line
                for line in child.stderr.decode(errors="replace").splitlines()
                if not line.startswith("hint:")
            ]
            raise errors.RefusedError(
                lines[-1].removeprefix("error: ") if lines else "the installer was killed"
            )

    def tidy(self, needed: Container[str]) -> None:
        with (self._prefix / "install.lock").open("wb") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            versions = self._prefix / "versions"
            install.install_launcher(versions / program.VERSION)
            unneeded = [
                one
                for one in versions.glob("[0-9]*")
                if one.name not in needed and one.name != self.installed()
            ]
            commands = _commands() if unneeded else b""
            for folder in (one for one in unneeded if os.fsencode(one) + b"/" not in commands):
                shutil.rmtree(versions / ".old", ignore_errors=True)
                shutil.rmtree(folder.rename(versions / ".old"))


def _commands() -> bytes:
    """Return the command lines of all processes."""
    lines = []
    for path in pathlib.Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):
            lines.append(path.read_bytes())
    return b"\0".join(lines)
