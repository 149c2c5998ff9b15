"""Tells the program instances on this server whether to be active, a standby or stopped, and reads the states that
the instances report.

Each instruction is a file called a *grant*. Every function in this module blocks on file access. A grant is always
written to disk before the states are read, so an instance that is reported as stopped cannot start because of an
older grant.
"""

import contextlib
import math
import os
import pathlib
from collections.abc import Iterable, Sequence

import msgspec

from coordinator import names
from coordinator.host import logs, procfs, settings
from coordinator.propagation.failover import voting
from coordinator.propagation.protocol import activity
from coordinator.support import redaction
from nodeagent.servershell import node
from nodeagent.supervision import active_state, machine
from nodeagent.supervision.active_state import Mode

_LOG = logs.Log("servershell.active")


class Home(msgspec.Struct, frozen=True):
    """A summary of one worker process: its name, its roles and whether it is stopped."""

    name: names.NodeName
    roles: tuple[names.RoleName, ...]
    """The roles of the worker process in the accepted document. The tuple is empty if the process is no longer
    wanted.
    """
    stopped: bool


def homes(nodes: Iterable[node.Node]) -> tuple[Home, ...]:
    """Return the name and roles of each worker process, and whether the process is stopped."""
    return tuple(
        Home(worker.name, worker.roles, worker.process.state is machine.State.STOPPED) for worker in nodes
    )


def carry_out(
    layout: settings.Layout, present: Sequence[Home], decisions: activity.Decisions
) -> activity.Answer:
    """Apply the decisions of a release 0.2.0 coordinator, which chooses the active instances itself instead of
    holding a vote. Return the states of the affected instances.
    """
    at_s, instances = active_state.now_s(), []
    for decision in decisions.roles:
        until_s = decisions.heard_s + decision.lease_s if decision.lease_s else 0.0
        order = voting.Order(decision.role, decision.mode, decision.active, until_s)
        applies = decision.mode and (decisions.heard_s or not decision.lease_s)
        if applies and not write(layout, present, order):
            instances.append(
                activity.Told(
                    decision.role,
                    activity.UNKNOWN,
                    detail="the server cannot write the file that sets the instance's mode",
                )
            )
        else:
            instances.append(state(layout, present, decision.role))
    return activity.Answer(at_s, tuple(instances))


def follow(layout: settings.Layout, active: Iterable[activity.Active], *, complete: bool) -> bool:
    """Record the active instances in `active.json`, so that this server's roles can refer to them. If `complete` is
    set, all other entries are removed. Return False if the file cannot be written.
    """
    entries = {one.set: active_state.Followed(one.server, one.role, one.fence) for one in active}
    try:
        active_state.note_followed(layout.root, entries, complete=complete)
    except OSError as error:
        _LOG.warning("cannot store the active instances", reason=redaction.reason(error))
        return False
    return True


def write(layout: settings.Layout, present: Sequence[Home], order: voting.Order) -> bool:
    """Write the file (grant) that tells an instance to switch to the mode in `order`. Return False if the write
    fails, in which case the instance may still follow an older grant.
    """
    until_s = 0.0 if math.isinf(order.until_s) else order.until_s
    grant = active_state.Grant(
        Mode(order.mode), order.follows, until_s, procfs.boot_id(), order.fence, order.handover, order.spare
    )
    try:
        for folder in _folders(layout, present, order.role):
            folder.mkdir(mode=0o700, exist_ok=True)
            old = active_state.read_grant(folder, order.role)
            if old != grant:
                # A renewal need not survive a power cut, which ends every finite lease.
                renews = old is not None and old.until_s > 0 and until_s > 0 and old.fence == grant.fence
                active_state.write_grant(folder, order.role, grant, durable=not renews)
    except OSError as error:
        _LOG.warning("cannot write a grant", role=order.role, reason=redaction.reason(error))
        return False
    return True


def withdraw(layout: settings.Layout, present: Sequence[Home], role: names.RoleName) -> None:
    """Delete the file (grant) that sets a role's failover mode, so that the role runs as an ordinary program. Call
    this function when the role no longer has standbys.
    """
    for folder in _folders(layout, present, role):
        with contextlib.suppress(OSError):
            (folder / active_state.FOLDER / f"{role}.grant").unlink()


def state(layout: settings.Layout, present: Sequence[Home], role: names.RoleName) -> activity.Told:
    """Return the failover state of a role's instance on this server. If several worker processes report a state for
    the role, prefer active, then changing, then standby, then stopped.
    """
    states = {state.mode: state for state in active_state.states(layout.nodes, role)}
    was_active = os.path.lexists(layout.state / role / active_state.FENCE)
    for mode, word in (
        (Mode.ACTIVE, activity.ACTIVE),
        (Mode.CHANGING, activity.UNKNOWN),
        (Mode.STANDBY, activity.STANDBY),
        (Mode.STOPPED, activity.STOPPED),
    ):
        if (reported := states.get(mode)) is not None:
            ago_s = active_state.now_s() - reported.synced_s if reported.synced_s else -1.0
            return activity.Told(
                role, word, ago_s, reported.detail, reported.crashed, reported.stop_problem, reported.position,
                was_active, reported.follows,
            )  # fmt: skip
    may_run = any(not home.stopped and (role in home.roles or not home.roles) for home in present)
    problem = active_state.INTERRUPTED if os.path.lexists(layout.state / role / active_state.RUNNING) else ""
    word = activity.UNKNOWN if may_run else activity.STOPPED
    return activity.Told(role, word, stop_problem=problem, was_active=was_active)


def _folders(layout: settings.Layout, present: Sequence[Home], role: names.RoleName) -> list[pathlib.Path]:
    return [layout.nodes / home.name for home in present if role in home.roles]
