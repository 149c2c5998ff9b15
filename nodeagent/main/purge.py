"""Implements `server uninstall --purge`, which removes a server and Tiercast's installation from this machine.

Invariants:

- Only files with names that Tiercast uses are deleted, so a wrong directory loses nothing.
- Data that exists nowhere else is deleted only on request. A coordinator's directory counts as such data as a whole,
  because its store is useless without its keys.
- The installation is deleted last, so an interrupted command can be repeated.
"""

import contextlib
import os
import pathlib
import shutil
import threading
from collections.abc import Callable, Iterable

import msgspec

from nodeagent.installer import install, launcher
from nodeagent.main import install_service, leave_system, stop_server
from nodeagent.servershell.old_data import program_data
from nodeagent.servershell.workers import node_folder
from nodeagent.supervision import memory_directory
from tiercast import errors
from tiercast.common import settings, wording
from tiercast_core.artifacts import release
from tiercast_core.host import file_status, lock, procfs

SERVER = (
    *leave_system.DELETED,
    "hosts",
    "keys.sock",
    "proxy",
    "uploads",
    "votes",
    "identity",
)
DATA = ("state", "outbox", "logs", "artifacts", "backups", "no-exec", "store", "store.*", "store-*")
INSTALLATION = ("download-*", "install.lock", launcher.LOCK, launcher.STATE, launcher.INSTALLED, "versions")
EXIT_S, POLL_INTERVAL_S = 15.0, 0.25  # the launcher and the fork server exit shortly after the agent


class Plan(msgspec.Struct, frozen=True):
    """What the command will remove."""

    layout: settings.ServerDirectoryLayout
    units: tuple[str, ...]
    has_server: bool
    """Whether the directory holds a server, or what an earlier removal has left of it."""
    patterns: tuple[str, ...]
    """The entries of the server's directory that are deleted."""
    prefix: pathlib.Path | None
    """The installation, unless it was made with pip."""
    other_units: tuple[str, ...]
    """The units of other servers that run from the installation."""


def plan(
    machine: install_service.Systemd,
    layout: settings.ServerDirectoryLayout,
    unit: str = "",
    *,
    delete_data: bool,
) -> Plan:
    """Find what to remove. Raises `NotFoundError` if there is nothing, `NotAllowedError` without the rights, and
    `InUseError` if the user has named the `unit` of another server.
    """
    own = release.running_folder()
    prefix = None if own is None else own.parents[2]
    served = install_service.server_directories_by_unit(machine)
    units = tuple(name for name, directory in served.items() if directory == str(layout.root))
    if unit in served and unit not in units:
        raise errors.InUseError(
            f"the unit {unit} belongs to a different server, whose directory is {served[unit]}",
            hint="pass that directory with --dir",
        )
    others = tuple(
        name
        for name in served
        if name not in units and f"{prefix}/bin/" in (machine.units / name).read_text(encoding="utf-8")
    )
    if units:
        install_service.check_rights(machine)
    for folder in (layout.root, prefix):
        if folder is not None and file_status.exists(folder) and not os.access(folder, os.W_OK | os.X_OK):
            raise errors.NotAllowedError(f"this user may not change {folder}", hint="run the command with sudo")
    has_server = file_status.is_file(layout.identity / "server.pem") or file_status.is_file(layout.root / lock.FILE)
    if not (has_server or units or (prefix and not others)):
        raise errors.NotFoundError(f"no server found in {layout.root}", hint="pass the server's directory with --dir")
    is_coordinator = has_server and (
        file_status.exists(layout.store) or file_status.exists(layout.identity / "authority")
    )
    patterns = (*DATA, *SERVER) if delete_data else () if is_coordinator else SERVER
    return Plan(layout, units, has_server, patterns if has_server else (), prefix, others)


def _existing(folder: pathlib.Path, patterns: Iterable[str]) -> tuple[pathlib.Path, ...]:
    return tuple(path for pattern in patterns for path in sorted(folder.glob(pattern)))


def describe(wanted: Plan) -> list[str]:
    """Return the lines that the user confirms."""
    layout, deleted = wanted.layout, _existing(wanted.layout.root, wanted.patterns)
    lines = [f"stop     the server in {layout.root}, with all of its programs"] * wanted.has_server
    lines += [f"remove   the unit {name}" for name in wanted.units]
    if layout.identity in deleted:
        lines.append("delete   the server's identity, secrets, configuration and job history")
    contents = {
        layout.state: "the data of all programs",
        layout.outbox: "the outbox, including its undelivered entries",
        layout.store: "the coordinator's store, with all revisions, secrets and keys",
    }
    for path, text in contents.items():
        if wanted.has_server and file_status.exists(path):
            lines.append(f"{'DELETE' if path in deleted else 'keep':<9}{text} in {path}")
    if wanted.prefix is not None and not wanted.other_units:
        lines.append(f"delete   the installation in {wanted.prefix}")
    return lines


def execute(machine: install_service.Systemd, wanted: Plan, report: Callable[[str], None]) -> None:
    """Remove what the plan lists. Raises the errors of `stop_server.stop`, `InUseError` if another process uses the
    installation, and `OSError` if a file cannot be deleted.
    """
    layout = wanted.layout
    for name in wanted.units:
        machine.call("disable", name)
    if wanted.has_server:
        stop_server.stop(layout, report)
    for name in wanted.units:
        install_service.remove_units(machine, name)
        report(f"removed  {machine.units / name}")
    if wanted.has_server:
        _delete_server(wanted, report)
    if wanted.prefix is None:
        report("next     remove the package with `pip uninstall tiercast`")
    elif wanted.other_units:
        report(f"kept     {wanted.prefix}, from which {wanted.other_units[0]} runs")
    else:
        _delete_installation(wanted.prefix, report)


def _delete_server(wanted: Plan, report: Callable[[str], None]) -> None:
    layout, deleted = wanted.layout, _existing(wanted.layout.root, wanted.patterns)
    memory_directory.remove_all(layout.root)
    deletes_data = layout.state.name in wanted.patterns
    for path in deleted:
        if path == layout.nodes and not deletes_data:  # a stopped server of 0.1.0 has its programs' data there
            for folder in sorted(path.iterdir()):
                program_data.migrate(folder, layout.state)
                node_folder.remove(folder)
            _remove_if_empty(path)
        else:
            leave_system.remove_path(path)
    if deleted:
        report(f"deleted  the server in {layout.root}")
    if layout.identity in deleted:
        report("next     unless this machine was a clone, revoke the server with `tiercast server expel NAME`")
    if kept := leave_system.remaining_paths(layout):
        names = wording.listing(path.name for path in kept) if wanted.patterns else "the coordinator's data and keys"
        report(f"kept     {names} in {layout.root}")
    else:
        (layout.root / lock.FILE).unlink(missing_ok=True)
        _remove_if_empty(layout.root)


def _delete_installation(prefix: pathlib.Path, report: Callable[[str], None]) -> None:
    pause, users = threading.Event(), list[str]()
    for _ in range(round(EXIT_S / POLL_INTERVAL_S)):
        if not (users := _using_processes(prefix)):
            break
        pause.wait(POLL_INTERVAL_S)
    else:
        raise errors.InUseError(
            f"the installation in {prefix} was kept, because it is in use by process {wording.listing(users)}",
            hint="stop those processes, or pass the directory of their server with --dir, and run the command again",
        )
    command = prefix / "bin" / "tiercast"
    for link in filter(None, (install.LINK, shutil.which("tiercast"))):
        if file_status.is_symlink(path := pathlib.Path(link)) and path.resolve() == command.resolve():
            path.unlink()
    for path in (*_existing(prefix, (*INSTALLATION, "lib/tiercast")), command):
        leave_system.remove_path(path)
    for path in (*prefix.glob("site-packages*"), prefix / "lib", command.parent, prefix):
        _remove_if_empty(path)
    report(f"deleted  the installation in {prefix}")
    for path in prefix.glob("site-packages*"):
        report(f"kept     your own packages in {path}")


def _using_processes(prefix: pathlib.Path) -> list[str]:
    """Return the IDs of the other processes that have loaded a library from the installation."""
    users, versions = [], os.fsencode(f" {prefix.resolve()}/versions/")
    for stat in procfs.processes():
        with contextlib.suppress(OSError):
            if stat.pid != os.getpid() and versions in (procfs.PROC / str(stat.pid) / "maps").read_bytes():
                users.append(str(stat.pid))
    return users


def _remove_if_empty(folder: pathlib.Path) -> None:
    with contextlib.suppress(OSError):
        folder.rmdir()
