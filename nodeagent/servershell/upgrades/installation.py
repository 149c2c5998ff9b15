"""Gives the server agent access to the versions that are installed side by side, and to the launcher's state."""

import contextlib
import fcntl
import os
import pathlib
import platform
import shutil
import subprocess
import sys
from collections.abc import Container
from typing import Protocol

import anyio
import anyio.to_thread
import msgspec

from nodeagent.installer import install, launcher
from nodeagent.servershell.upgrades import upgrade
from tiercast import errors
from tiercast_core import program
from tiercast_core.artifacts import release


class Installation(Protocol):
    """The installed versions of one server. Every method can raise `OSError`."""

    @property
    def platform(self) -> str:
        """The architecture, and the version of the Python on which a release without a Python of its own would run."""

    def installed_version(self) -> str:
        """Return the version that was last installed by hand, or an empty string if it is gone."""

    def has(self, version: str) -> bool: ...

    def read(self) -> upgrade.State: ...

    def write(self, state: upgrade.State) -> None: ...

    async def stage(self, files: pathlib.Path) -> None:
        """Install the release in the folder `files` without using it. Raises `RefusedError` if that fails."""

    async def check(self, version: str) -> None:
        """Raise `RefusedError` unless an installed version runs, and loads the role types that this one loads."""

    def clean_up(self, needed: Container[str]) -> None:
        """Adopt the launcher of the running version, and remove the versions that nothing needs or runs."""


def is_started_by_launcher() -> bool:
    """Return whether the parent of this process is the launcher of a release."""
    return os.environ.get(launcher.VARIABLE) == str(os.getppid())


def find() -> Installation | None:
    """Return the installation, or None if this process was not started by the launcher of a release."""
    folder = release.running_folder()
    return SideBySideInstallation(folder.parents[2]) if folder is not None and is_started_by_launcher() else None


class SideBySideInstallation:
    """The installation that `nodeagent.installer` has made."""

    def __init__(self, prefix: pathlib.Path) -> None:
        self._prefix = prefix
        self._python, self.platform = _machine_python(prefix)

    def installed_version(self) -> str:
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
        try:
            python = sys.executable if release.read_index(files / release.INDEX)[1].python else self._python
        except errors.UsageError as error:
            raise errors.RefusedError(error.message) from error
        if not python:
            raise errors.RefusedError("the release has no Python of its own, and this machine has no python3")
        command = [python, "-I", str(files / "install.py"), "--stage", "--prefix", str(self._prefix)]
        child = await anyio.run_process(command, check=False)
        if child.returncode:
            raise _error_from_output(child.stderr.decode(errors="replace"))

    async def check(self, version: str) -> None:
        try:
            await anyio.to_thread.run_sync(
                install.check_role_types, self._prefix / "versions" / version, [pathlib.Path(sys.executable)]
            )
        except install.InstallError as error:
            raise _error_from_output(error.message) from None

    def clean_up(self, needed: Container[str]) -> None:
        with (self._prefix / "install.lock").open("wb") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            versions = self._prefix / "versions"
            install.install_launcher(versions / program.VERSION)
            unneeded = [
                one
                for one in versions.glob("[0-9]*")
                if one.name not in needed and one.name != self.installed_version()
            ]
            commands = _all_command_lines() if unneeded else b""
            for folder in (one for one in unneeded if os.fsencode(one) + b"/" not in commands):
                shutil.rmtree(versions / ".old", ignore_errors=True)
                shutil.rmtree(folder.rename(versions / ".old"))


def _error_from_output(output: str) -> errors.RefusedError:
    lines = [line for line in output.splitlines() if not line.startswith("hint:")]
    return errors.RefusedError(lines[-1].removeprefix("error: ") if lines else "the installer was killed")


def _machine_python(prefix: pathlib.Path) -> tuple[str, str]:
    """Return the path and the platform of the machine's own Python, preferring one that a version already uses. The
    Python of one version must not serve another, because it is removed with its version.
    """
    if not pathlib.Path(sys.prefix, "python").exists():
        return sys.executable, install.this_platform()
    used = [str(one / "bin" / "python") for one in prefix.glob("versions/[0-9]*") if not (one / "python").exists()]
    for python in (*used, "python3"):
        with contextlib.suppress(OSError, subprocess.SubprocessError):
            command = [python, "-ISc", "import sys; print(*sys.version_info[:2], sep='.')"]
            result = subprocess.run(command, capture_output=True, text=True, timeout=10, check=True)  # noqa: S603 a fixed program
            return python, f"{platform.machine()}-{result.stdout.strip()}"
    return "", install.this_platform()


def _all_command_lines() -> bytes:
    """Return the command lines of all processes."""
    lines = []
    for path in pathlib.Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):
            lines.append(path.read_bytes())
    return b"\0".join(lines)
