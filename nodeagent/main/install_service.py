"""Installs a server as a systemd service, and uninstalls it.

Only units that Tiercast wrote are ever changed. Nothing in the server's directory is changed.
"""

import os
import pathlib
import pwd
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence

import msgspec

from nodeagent.main import systemd_unit
from nodeagent.supervision import control_group
from tiercast import errors
from tiercast.common import atomic_file, settings
from tiercast_core.artifacts import release
from tiercast_core.host import file_status, lock

SYSTEMCTL_S = 400.0  # longer than the unit's TimeoutStartSec


class Systemd(msgspec.Struct, frozen=True):
    """Access to this machine's systemd: its unit directory and its `systemctl` command."""

    booted: pathlib.Path = pathlib.Path("/run/systemd/system")
    """A directory that exists only if systemd is the service manager; see sd_booted(3)."""
    units: pathlib.Path = pathlib.Path("/etc/systemd/system")
    others: tuple[pathlib.Path, ...] = tuple(
        pathlib.Path(place, "systemd/system") for place in ("/run", "/usr/local/lib", "/usr/lib", "/lib")
    )
    systemctl: str = "systemctl"

    def call(self, *words: str) -> str:
        """Run `systemctl` and return its output. Raises `RefusedError` if it fails."""
        process = self._run(words)
        if process.returncode:
            lines = (process.stderr or process.stdout).strip().splitlines()
            hint = (
                f"run `journalctl -e -u {words[-1]}` to see the unit's log" if words[0] in {"restart", "stop"} else ""
            )
            raise errors.RefusedError(
                f"`systemctl {' '.join(words)}` failed with exit code {process.returncode}: "
                f"{lines[0] if lines else 'no reason given'}",
                hint=hint,
            )
        return process.stdout

    def query(self, *words: str) -> str:
        """Run `systemctl` and return its output, ignoring its exit code."""
        return self._run(words).stdout.strip()

    def _run(self, words: Sequence[str]) -> subprocess.CompletedProcess[str]:
        """Run `systemctl`. Raises `NotFoundError` if it is not installed."""
        try:
            return subprocess.run(  # noqa: S603 words of ours, and a checked name
                [self.systemctl, *words], capture_output=True, text=True, timeout=SYSTEMCTL_S, check=False
            )
        except FileNotFoundError:
            raise errors.NotFoundError("systemctl is not installed on this machine") from None

    def version(self) -> int:
        """Return the version of systemd, or 0 if it is unknown."""
        try:
            match = re.match(r"systemd (\d+)", self.query("--version"))
        except errors.NotFoundError:
            return 0
        return int(match[1]) if match else 0


MACHINE = Systemd()


class InstallOptions(msgspec.Struct, frozen=True):
    """The options of `tiercast server install`."""

    layout: settings.ServerDirectoryLayout
    name: str
    """The name of the unit's file."""
    now: bool = False
    dry_run: bool = False


def install(machine: Systemd, wanted: InstallOptions, user: str | None) -> Iterator[str]:
    """Install the unit, and yield lines that report the progress. Raises `NotFoundError` if the server or systemd
    is missing, `InUseError` if the server or the unit's name is already in use, and `NotAllowedError`,
    `UsageError` or `RefusedError` if the unit cannot be installed as requested.
    """
    root, path = wanted.layout.root, machine.units / wanted.name
    if not file_status.is_dir(wanted.layout.identity):
        hint = "create a server with `tiercast server init` or `tiercast server join`, or pass its directory with --dir"
        raise errors.NotFoundError(f"no server found in {root}", hint=hint)
    has_launcher = release.running_folder() is not None
    unit = systemd_unit.Unit(command_path(), str(root), _service_user(root, user), machine.version(), has_launcher)
    _check_no_conflicting_unit(machine, wanted)
    programs = machine.units / control_group.programs_unit_name(wanted.name)
    if os.path.lexists(programs) and not _is_programs_unit(programs):
        raise _foreign_unit_error(programs)
    if wanted.dry_run:
        yield systemd_unit.render(unit).rstrip("\n")
        return
    check_rights(machine)
    bare = wanted.name.removesuffix(".service")
    running = machine.query("is-active", wanted.name) == "active"
    holder = lock.holder_pid(root)
    if wanted.now and holder is not None and not running:
        hint = f"stop the server with `kill {holder}`, which leaves its programs running, and run this command again"
        raise errors.InUseError(f"the server is already running outside systemd, as process {holder}", hint=hint)
    _write(path, systemd_unit.render(unit))
    yield f"wrote    {path}: {unit.program} runs the server in {root} as {unit.user}"
    _write(programs, systemd_unit.render_programs_unit(unit))
    yield f"wrote    {programs}: stops the programs at shutdown, even without the server agent"
    machine.call("daemon-reload")
    machine.call("enable", wanted.name)
    for folder in (*path.parent.glob("multi-user.target.wants"), path.parent):
        _sync(folder)  # systemctl does not, so a power cut would undo the installation
    yield "enabled  the service starts at boot"
    if wanted.now:
        machine.call("restart", wanted.name)
        yield f"started  see `systemctl status {bare}`"
    else:
        yield f"next     systemctl {'restart' if running else 'start'} {bare}"


def uninstall(machine: Systemd, wanted: InstallOptions) -> Iterator[str]:
    """Stop the server's systemd service and remove its unit. Yield lines that report the progress. Raises the same
    errors as `install`.
    """
    path = machine.units / wanted.name
    served = _server_directory(path)
    if not os.path.lexists(path):
        raise errors.NotFoundError(f"the unit file {path} does not exist", hint="pass the name of the unit with --unit")
    if served is None:
        raise _foreign_unit_error(path)
    if served != str(wanted.layout.root):
        hint = f"run the command again with --dir {shlex.quote(served)}, or choose another --unit"
        raise errors.InUseError(
            f"the unit {path} belongs to a different server, whose directory is {served}", hint=hint
        )
    if wanted.dry_run:
        yield f"would stop the server agent and remove {path}"
        return
    check_rights(machine)
    machine.call("disable", wanted.name)
    remove_units(machine, wanted.name)
    yield "stopped  the server agent; its programs keep running"
    yield f"removed  {path}; {served} was not changed"
    yield f"next     stop the programs with `tiercast server stop --dir {wanted.layout.quoted_root}`"


def remove_units(machine: Systemd, name: str) -> None:
    """Stop a server's unit and its companion unit, and delete their files."""
    machine.call("stop", name)
    programs = machine.units / control_group.programs_unit_name(name)
    if _is_programs_unit(programs):
        machine.call("stop", programs.name)
        programs.unlink()
    (machine.units / name).unlink()
    machine.call("daemon-reload")


def server_directories_by_unit(machine: Systemd) -> dict[str, str]:
    """Return the server directory of each unit that Tiercast wrote, by the unit's name."""
    served = {path.name: _server_directory(path) for path in sorted(machine.units.glob("*.service"))}
    return {name: directory for name, directory in served.items() if directory is not None}


def is_shutting_down(machine: Systemd) -> bool:
    """Return whether the machine is shutting down or restarting."""
    return machine.booted.is_dir() and machine.query("is-system-running") == "stopping"


def command_path() -> str:
    """Return a path to the `tiercast` command that stays valid after an upgrade. Raises `NotFoundError` if the
    command is not installed there.
    """
    if (own := release.running_folder()) is not None:
        return str(own.parents[2] / "bin" / "tiercast")
    invoked_path = shutil.which(sys.argv[0]) if pathlib.Path(sys.argv[0]).name == "tiercast" else None
    result = pathlib.Path(invoked_path or pathlib.Path(sys.executable).with_name("tiercast")).absolute()
    if not os.access(result, os.X_OK):
        raise errors.NotFoundError(f"the tiercast command was not found at {result}", hint="install tiercast with pip")
    return str(result)


def _service_user(root: pathlib.Path, user: str | None) -> str:
    """Return the user that the service runs as. The default is the owner of the server's directory. Raises
    `UsageError` if the requested `user` does not exist, or is neither that owner nor root.
    """
    owner_uid = root.stat().st_uid
    try:
        owner = pwd.getpwuid(owner_uid).pw_name
    except KeyError:
        owner = str(owner_uid)
    if user is None:
        return owner
    try:
        account = pwd.getpwuid(int(user)) if user.isdecimal() else pwd.getpwnam(user)
    except KeyError:
        raise errors.UsageError(f"user {user[:64]!r} does not exist on this machine") from None
    if account.pw_uid not in {owner_uid, 0}:
        hint = f"change the owner of the files with `chown -R {account.pw_name}: {shlex.quote(str(root))}`"
        raise errors.UsageError(
            f"the service cannot run as {account.pw_name}, because the files in {root} belong to {owner}",
            hint=hint,
        )
    return account.pw_name


def check_rights(machine: Systemd) -> None:
    """Raise `NotFoundError` without systemd, and `NotAllowedError` unless this user may change units."""
    if not machine.booted.is_dir():
        hint = (
            "configure your service manager to run `tiercast server run`; --dry-run prints the systemd "
            "unit as a reference"
        )
        raise errors.NotFoundError("systemd is not running on this machine", hint=hint)
    if os.geteuid() != 0:
        raise errors.NotAllowedError("only root may install a service", hint="run the command again with sudo")


def _check_no_conflicting_unit(machine: Systemd, wanted: InstallOptions) -> None:
    """Raise `InUseError` if the unit's name or the server's directory is already used by another unit."""
    path, root = machine.units / wanted.name, str(wanted.layout.root)
    served = _server_directory(path)
    if os.path.lexists(path) and served is None:
        raise _foreign_unit_error(path)
    if served not in {None, root}:
        raise errors.InUseError(
            f"the unit {path} already runs a different server, whose directory is {served}",
            hint="choose another unit name, such as --unit tiercast-2",
        )
    shipped = next((item for place in machine.others if os.path.lexists(item := place / wanted.name)), None)
    if shipped is not None:
        raise _foreign_unit_error(shipped)
    for other in machine.units.glob("*.service"):
        if other != path and _server_directory(other) == root:
            hint = f"remove that unit with `tiercast server uninstall --unit {other.stem}`"
            raise errors.InUseError(f"the unit {other} already runs the server in {root}", hint=hint)


def _foreign_unit_error(path: pathlib.Path) -> errors.InUseError:
    return errors.InUseError(
        f"the unit {path} was not written by Tiercast, so it is left unchanged",
        hint="choose another unit name with --unit",
    )


def _server_directory(path: pathlib.Path) -> str | None:
    """Return the server directory that a unit file refers to, or None if Tiercast did not write the unit."""
    try:
        return None if file_status.is_symlink(path) else systemd_unit.server_directory(path.read_text(encoding="utf-8"))
    except OSError, UnicodeDecodeError:
        return None


def _is_programs_unit(path: pathlib.Path) -> bool:
    try:
        return not file_status.is_symlink(path) and systemd_unit.is_companion_unit_text(
            path.read_text(encoding="utf-8")
        )
    except OSError, UnicodeDecodeError:
        return False


def _write(path: pathlib.Path, text: str) -> None:
    atomic_file.replace(path.parent, path.name, text.encode(), durable=True, mode=0o644)


def _sync(path: pathlib.Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
