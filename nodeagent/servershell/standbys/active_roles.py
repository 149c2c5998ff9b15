"""Tells the program instances on this server whether to be active, a standby or stopped, and reads the states that
the instances report.

Each instruction is a file called a *grant*. Every function in this module blocks on file access. A grant is always
written before the states are read, so an instance that is reported as stopped cannot start because of an
older grant.
"""

import contextlib
import math
import pathlib
import secrets
from collections.abc import Callable, Iterable, Sequence

import msgspec
from msgspec.structs import replace

from nodeagent.servershell.workers import node
from nodeagent.supervision import active_state, exits, instance_data, machine, renewals
from nodeagent.supervision.active_state import Mode
from tiercast.common import atomic_file, redaction, settings
from tiercast_core import names
from tiercast_core.document import expansion, standby
from tiercast_core.host import file_status, logs, procfs, safe_files
from tiercast_core.propagation.failover import voting
from tiercast_core.propagation.protocol import activity

BLOCKED_S = 5.0
"""An instance that cannot start gives way after this time, which lets it fall back to its last good settings first."""
_LOG = logs.Log("servershell.active")
_PROBE = "grant-probe"
_WORDS = {
    Mode.ACTIVE: activity.ACTIVE,
    Mode.CHANGING: activity.UNKNOWN,
    Mode.STANDBY: activity.STANDBY,
    Mode.STOPPED: activity.STOPPED,
}


class WorkerSummary(msgspec.Struct, frozen=True):
    """A summary of one worker process: its name, its roles and whether it is stopped."""

    name: names.NodeName
    roles: tuple[names.RoleName, ...]
    """The identities of the worker process's roles in the accepted document. The tuple is empty if the process is no
    longer wanted.
    """
    stopped: bool


class DataSettings(msgspec.Struct, frozen=True):
    """What a role's parameters say about its data. None stands for a parameter that is unknown."""

    directory: str | None = None
    data_directory: str | None = None
    is_stateful: bool = False
    is_unchecked: bool = False
    """Whether the role has no `synced` command."""
    expects_files: bool = False
    """Whether a folder that has contained data should still do so."""
    is_plain: bool = False
    """Whether the role runs without `standby`, in which case the program reports no state."""


def data_settings(placed: expansion.PlacedRole | None, *, expects_files: bool) -> DataSettings:
    """Return what a role's parameters say about its data. Only the role host resolves `data_directory`."""
    if placed is None:
        return DataSettings(expects_files=expects_files)
    params = placed.params
    return DataSettings(
        str(params.get("directory", "")),
        None,
        bool(params.get("stateful")),
        not params.get("synced"),
        expects_files,
        "standby" not in params,
    )


def summarize_workers(nodes: Iterable[node.Node]) -> tuple[WorkerSummary, ...]:
    """Return the name and roles of each worker process, and whether the process is stopped."""
    return tuple(
        WorkerSummary(
            worker.name, tuple(one.identity for one in planned), worker.process.state is machine.State.STOPPED
        )
        for worker in nodes
        for planned in [() if worker.planned is None else worker.planned.roles]
    )


def record_active(
    layout: settings.ServerDirectoryLayout, active: Iterable[activity.ActiveInstanceNotice], *, complete: bool
) -> bool:
    """Record the active instances in `active.json`, so that this server's roles can refer to them. If `complete` is
    set, all other sets have been dissolved. Return False if the file cannot be written.
    """
    entries = {
        one.set: active_state.ActiveEntry(one.server, one.role, one.fence, one.address, one.roles) for one in active
    }
    try:
        active_state.merge_active_instances(layout.root, entries, complete=complete)
    except OSError as error:
        _LOG.warning("cannot store the active instances", reason=redaction.reason(error))
        return False
    return True


def write_grant(layout: settings.ServerDirectoryLayout, present: Sequence[WorkerSummary], order: voting.Order) -> bool:
    """Write the file (grant) that tells an instance to switch to the mode in `order`. Return False if the write
    fails, in which case the instance may still follow an older grant.
    """
    until_s = 0.0 if math.isinf(order.until_s) else order.until_s
    grant = active_state.ModeGrant(
        Mode(order.mode), order.follows, until_s, procfs.boot_id(), order.fence, order.handover, order.spare,
        order.marker, order.lease_s, order.excuse, order.cleared,
    )  # fmt: skip
    try:
        for folder in _folders(layout, present, order.role):
            old = active_state.read_grant(folder, order.role)
            if old is None:
                folder.mkdir(mode=0o700, exist_ok=True)
            if old != grant and not (old is not None and renewals.try_renew_in_memory(folder, order.role, old, grant)):
                # A renewal need not survive a power cut, which ends every finite lease.
                renews = old is not None and old.until_s > 0 and until_s > 0 and old.fence == grant.fence
                active_state.write_grant(folder, order.role, grant, durable=not renews)
    except OSError as error:
        _LOG.warning("cannot write a grant", role=order.role, reason=redaction.reason(error))
        return False
    return True


def can_write_grants(layout: settings.ServerDirectoryLayout) -> bool:
    """Return whether the disk accepts a grant again."""
    try:
        atomic_file.replace(layout.root, _PROBE, b"probe", durable=True)
        (layout.root / _PROBE).unlink()
    except OSError:
        return False
    return True


def withdraw_grant(
    layout: settings.ServerDirectoryLayout, present: Sequence[WorkerSummary], role: names.RoleName
) -> None:
    """Delete the file (grant) that sets a role's failover mode, so that the role runs as an ordinary program. Call
    this function when the role no longer has standbys.
    """
    for folder in _folders(layout, present, role):
        with contextlib.suppress(OSError):
            (folder / active_state.FOLDER / f"{role}.grant").unlink()


def has_grant(layout: settings.ServerDirectoryLayout, present: Sequence[WorkerSummary], role: names.RoleName) -> bool:
    """Return whether a role has received a failover mode that has not been withdrawn."""
    return any(
        file_status.exists(one / active_state.FOLDER / f"{role}.grant") for one in _folders(layout, present, role)
    )


def instance_state(
    layout: settings.ServerDirectoryLayout,
    present: Sequence[WorkerSummary],
    role: names.RoleName,
    directory: DataSettings | str | None = None,
    due: Callable[[activity.InstanceReport], standby.Marker | None] | None = None,
) -> activity.InstanceReport:
    """Return the failover state of a role's instance on this server. If several worker processes report a state for
    the role, prefer active, then changing, then standby, then stopped.

    `directory` says where the data is. A string is the role's parameter of that name. If `due` is given, the state
    describes the data too, and the marker that `due` returns is written first.
    """
    kept = directory if isinstance(directory, DataSettings) else DataSettings(directory)
    states = {one.mode: one for one in active_state.states(layout.nodes, role)}
    folder = active_state.cached_path(layout.state, role)
    if kept.is_plain:  # the last report of the former instance does not describe the program that follows it
        states.pop(Mode.STOPPED, None)
    reported = next((states[mode] for mode in _WORDS if mode in states), None)
    if reported is not None:
        ago_s = active_state.now_s() - reported.synced_s if reported.synced_s else -1.0
        report = activity.InstanceReport(
            role, _WORDS[reported.mode], ago_s, reported.detail, reported.crashed, reported.stop_problem,
            reported.position, follows=reported.follows, planned=reported.planned, starting=reported.starting,
            failing=reported.failing or 0 < reported.blocked_s < active_state.now_s() - BLOCKED_S,
            setback_s=math.inf if reported.is_outdated else reported.setback_s,
        )  # fmt: skip
        if reported.directory is not None:
            kept = replace(kept, directory=reported.directory, data_directory=reported.data_directory or "")
    else:
        may_run = any(not worker.stopped and (role in worker.roles or not worker.roles) for worker in present)
        report = activity.InstanceReport(role, activity.UNKNOWN if may_run else activity.STOPPED)
        if (stop := instance_data.read_planned_stop(folder)) is not None:
            report = replace(report, stop_problem=stop.problem, position=stop.position, planned=True)
        elif safe_files.exists(folder / active_state.RUNNING, folder):
            report = replace(report, stop_problem=active_state.INTERRUPTED)
    report = replace(report, was_active=safe_files.exists(active_state.cached_path(folder, active_state.FENCE), folder))
    if due is None:
        return report
    data = instance_data.InstanceData(folder, kept.directory, kept.data_directory)
    has_run = (
        report.was_active
        or data.has_state_files()
        or file_status.exists(exits.history_path(str(layout.logs / f"{role}.log")))
    )
    is_running = reported is not None and reported.mode is not Mode.STOPPED and not reported.is_idle
    # A stateful program has data even if that data is in a place that the document does not name.
    size_bytes = max(
        data.size_bytes(),
        int(kept.is_stateful and report.was_active and is_running),
    )
    report = replace(
        report, marker=data.marker(is_running=is_running), has_run=has_run, unchecked=kept.is_unchecked,
        size_bytes=size_bytes,
    )  # fmt: skip
    # Some programs must find their data directory empty when they first start.
    is_early = bool(kept.data_directory) and report.starting and not (report.marker and report.marker.id)
    return _write_due_marker(data, report, due, kept, may_write=is_running and not is_early)


def _write_due_marker(
    data: instance_data.InstanceData,
    instance_report: activity.InstanceReport,
    due: Callable[[activity.InstanceReport], standby.Marker | None],
    kept: DataSettings,
    *,
    may_write: bool,
) -> activity.InstanceReport:
    """Write the marker that is due, and return the instance's state with that marker. A standby whose data
    cannot be marked does not count as synced.
    """
    assert instance_report.marker is not None
    marker = due(instance_report if may_write else replace(instance_report, mode=activity.STOPPED))
    if not may_write:
        return instance_report
    if marker is not None and not marker.id:
        marker = standby.Marker(secrets.token_hex(8), 1)
    try:
        # the file also notes whether the folders contain data
        if marker is not None or instance_report.marker.id:
            data.mark(marker or instance_report.marker, expects_files=kept.expects_files)
    except OSError as error:
        return replace(instance_report, synced_ago_s=-1.0, detail=f"cannot mark the data: {redaction.reason(error)}")
    return instance_report if marker is None else replace(instance_report, marker=marker)


def _folders(
    layout: settings.ServerDirectoryLayout, present: Sequence[WorkerSummary], role: names.RoleName
) -> list[pathlib.Path]:
    return [active_state.cached_path(layout.nodes, worker.name) for worker in present if role in worker.roles]
