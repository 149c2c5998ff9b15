"""Write down MIC's decisions which instances are active, here and where programs of this server refer to them, and tell
what those of this server do.

Law: a decision is on disk before the states are read, so an instance that is told as `stopped` does not start by an older
decision.
"""

import pathlib
from collections.abc import Iterable, Sequence

import msgspec

from coordinator import names
from coordinator.config import standby
from coordinator.host import logs, procfs, settings
from coordinator.propagation.protocol import activity
from coordinator.support import redaction
from nodeagent.servershell import node
from nodeagent.supervision import active_state, machine
from nodeagent.supervision.active_state import Mode

_LOG = logs.Log("servershell.active")


class Home(msgspec.Struct, frozen=True):
    """A worker node of this server, as ServerShell knows it."""

    name: names.NodeName
    roles: tuple[names.RoleName, ...]
    """Those of the accepted document; none where the node is not wanted any more."""
    stopped: bool


def homes(nodes: Iterable[node.Node]) -> tuple[Home, ...]:
    """The present nodes."""
    return tuple(Home(one.name, one.roles, one.process.state is machine.State.STOPPED) for one in nodes)


def carry_out(
    layout: settings.Layout, present: Sequence[Home], decisions: activity.Decisions
) -> activity.Answer:
    """Blocks for a few writes to disk."""
    at_s, nodes = active_state.now_s(), layout.nodes
    written = [_write(nodes, present, decision, decisions.heard_s) for decision in decisions.roles]
    told = [_told(nodes, present, decision.role) for decision in decisions.roles]
    sure = (
        one if kept else activity.Told(one.role, activity.UNKNOWN, detail="its disk takes no decision")
        for one, kept in zip(told, written, strict=True)
    )
    return activity.Answer(at_s, tuple(sure), _follow(layout.root, decisions.followed))


def _follow(server: pathlib.Path, followed: tuple[activity.Active, ...] | None) -> bool:
    """The worker nodes read it from there."""
    if followed is None:
        return False
    active = {one.set: standby.Instance(one.server, one.role) for one in followed}
    try:
        if active_state.read_followed(server) != active:
            active_state.write_followed(server, active)
    except OSError as wrong:
        _LOG.warning("active instances not written", reason=redaction.reason(wrong))
        return False
    return True


def _write(nodes: pathlib.Path, present: Sequence[Home], decision: activity.Decision, heard_s: float) -> bool:
    """False where an older decision may still hold."""
    if not decision.mode or (decision.lease_s and not heard_s):
        return True
    until_s = heard_s + decision.lease_s if decision.lease_s else 0.0
    grant = active_state.Grant(Mode(decision.mode), decision.active, until_s, procfs.boot_id())
    try:
        for home in present:
            if decision.role in home.roles:
                (nodes / home.name).mkdir(mode=0o700, exist_ok=True)
                if active_state.read_grant(nodes / home.name, decision.role) != grant:
                    active_state.write_grant(nodes / home.name, decision.role, grant)
    except OSError as wrong:
        _LOG.warning("decision not written", role=decision.role, reason=redaction.reason(wrong))
        return False
    return True


def _told(nodes: pathlib.Path, present: Sequence[Home], role: names.RoleName) -> activity.Told:
    states = {state.mode: state for state in active_state.states(nodes, role)}
    for mode, word in (
        (Mode.ACTIVE, activity.ACTIVE),
        (Mode.CHANGING, activity.UNKNOWN),
        (Mode.STANDBY, activity.STANDBY),
        (Mode.STOPPED, activity.STOPPED),
    ):
        if mode in states:
            state = states[mode]
            ago_s = active_state.now_s() - state.synced_s if state.synced_s else -1.0
            return activity.Told(role, word, ago_s, state.detail)
    may_run = any(not home.stopped and (role in home.roles or not home.roles) for home in present)
    return activity.Told(role, activity.UNKNOWN if may_run else activity.STOPPED)
