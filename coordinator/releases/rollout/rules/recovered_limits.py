"""Carries the limits on restarts over from the targets of a lost coordinator: freezes, the hold of a paused rollout,
and `keep`. The module is pure.

A backup is usually older than these limits, so they come from the signed targets that the sites hold.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping

import msgspec

from coordinator.releases.rollout.rules import policy
from coordinator.state import holds, records
from tiercast_core import names
from tiercast_core.document import applications as document_applications
from tiercast_core.document import expansion, model, references
from tiercast_core.propagation import mirror
from tiercast_core.propagation.protocol import by_application, effective, objects, restarts

AUTHOR = records.RECOVERY_AUTHOR
_REASON = "a freeze from before the recovery"
_EARLIER_GENERATION = 0
"""The revision that a server counts as running while its revision dates from before a recovery."""


def freezes_in_target(target: objects.Target, known: Iterable[records.Hold], wall: float) -> tuple[records.Hold, ...]:
    """Return the freezes in force according to a target. A freeze keeps its author and its reason if it is `known`."""
    # A stored target of 0.4.0 lists only the freezes of the sites that owe a change.
    listed = (
        target.freezes if target.freezes is not None else target.restart_policy.frozen if target.restart_policy else ()
    )
    stored = {(one.site, one.until): one for one in known if one.kind == holds.FREEZE}
    return tuple(
        stored.get((site, freeze.until)) or records.Hold(holds.FREEZE, "", site, freeze.until, wall, AUTHOR, _REASON)
        for freeze in listed
        for site in freeze.sites or ("",)
        if freeze.until > wall
    )


def recovered_holds(
    newest: objects.Target, stored: Iterable[records.Hold], wall: float, *, is_backup_older: bool
) -> tuple[records.Hold, ...]:
    """Return the maintenance periods and freezes of a recovered store, whose backup had the holds `stored`."""
    current = holds.unexpired_holds(stored, wall)
    shows_thaws = is_backup_older and newest.freezes is not None
    kept = (one for one in current if one.kind != holds.FREEZE or not shows_thaws)
    return tuple({one.subject: one for one in (*kept, *freezes_in_target(newest, current, wall))}.values())


def is_halted(target: objects.Target) -> bool:
    """Return whether a target holds servers back from its active revision, because a rollout is paused or
    has stopped.
    """
    return any(map(holds_back, _per_application_targets(target)))


def _per_application_targets(target: objects.Target) -> list[objects.Target]:
    """Return the target as each application sees it, or else the target itself."""
    views = [
        msgspec.structs.replace(by_application.target_for_application(target, one.name), applications=(one,))
        for one in target.applications
    ]
    return views or [target]


def holds_back(target: objects.Target) -> bool:
    """Return whether the view of one track holds servers back from the active revision."""
    settings, prepared = target.restart_policy or objects.RestartPolicy(""), target.prepared
    is_staged = prepared is not None and prepared.revision > target.active.revision
    if prepared is not None and is_staged and target.applications:  # the revision may belong to another application
        is_staged = target.early is not None or any(one.revision == prepared.revision for one in settings.pending or ())
    return settings.hold.is_held_by_halted_rollout and not is_staged


def _joint_hold(target: objects.Target) -> objects.HeldServers:
    """Return the servers that a paused or stopped joint release holds back from the active revision."""
    hold = (target.restart_policy or objects.RestartPolicy("")).hold
    views = zip(target.applications, _per_application_targets(target), strict=False)
    is_in_force = any(one.joint_hold.is_held_by_halted_rollout and holds_back(view) for one, view in views)
    return hold if hold.is_held_by_halted_rollout and is_in_force else objects.HeldServers()


def applications(target: objects.Target, frozen: tuple[objects.Freeze, ...]) -> tuple[objects.Application, ...]:
    """Return the parts of the applications with which a target's active revision is issued again. The hold of a joint
    release stays a joint one, so that its applications can only be resumed together.
    """
    result, joint = [], _joint_hold(target)
    for one, view in zip(target.applications, _per_application_targets(target), strict=False):
        settings = reissued_restart_policy(view) or objects.RestartPolicy("")
        is_joint = joint.is_held_by_halted_rollout and one.joint_hold.is_held_by_halted_rollout
        own = one.restart_policy if is_joint else view.restart_policy
        is_held = own is not None and own.hold.is_held_by_halted_rollout and holds_back(view)
        hold = own.hold if own is not None and is_held else objects.HeldServers()
        result.append(
            objects.Application(
                one.name,
                restart_policy=msgspec.structs.replace(settings, hold=hold, pending=(), frozen=frozen),
                joint_hold=joint if is_joint else objects.HeldServers(),
            )
        )
    return tuple(result)


def reissued_restart_policy(target: objects.Target) -> objects.RestartPolicy | None:
    """Return the restart policy with which a target's active revision is issued again."""
    if target.restart_policy is None:
        return None
    listed = target.restart_policy.pending
    return msgspec.structs.replace(
        target.restart_policy,
        hold=target.restart_policy.hold if is_halted(target) and not target.applications else _joint_hold(target),
        pending=listed and tuple(one for one in listed if one.revision <= target.active.revision),
        queued=(),
        queued_ranges=b"",
    )


def with_return_conditions(
    settings: objects.RestartPolicy | None,
    lost: objects.Target,
    restored: objects.RevisionPointer,
    document: model.Document,
    admissions: Mapping[names.ServerId, mirror.SignedAdmission],
) -> objects.RestartPolicy | None:
    """Add the conditions under which servers return from the revisions of the target `lost` to the `restored` revision,
    whose document is `document`. Healthy replicas return in turn if they had started in turn.
    """
    for view in _per_application_targets(lost):
        settings = _add_return_conditions(settings, view, restored, document, admissions)
    if settings is None or not settings.pending or lost.early is None or not lost.applications:
        return settings
    return _with_calls_in_one_window(settings, document, _canaries(lost, admissions))


def _canaries(
    lost: objects.Target, admissions: Mapping[names.ServerId, mirror.SignedAdmission]
) -> set[names.ServerName]:
    members = (signed.content for signed in admissions.values())
    return {one.name for one in members if effective.is_reached_by_staged_rollout(lost, one.server_id, one.site)}


def _with_calls_in_one_window(
    settings: objects.RestartPolicy, document: model.Document, canaries: Collection[names.ServerName]
) -> objects.RestartPolicy:
    """Let a caller and its callee leave a staged joint release together, because that release may have changed an
    address or a port. After a recovery, the window of every earlier change applies again, even if a canary had started
    that change.
    """
    ordered, roles = sorted(document.servers), expansion.expand(document).roles
    listed = [(one, restarts.selected_servers(one, ordered)) for one in settings.pending or () if not one.withdrawn]

    def wait_of(role: expansion.PlacedRole) -> tuple[str, int]:
        name = document_applications.of_role(document, role.name)
        own = [one for one, servers in listed if role.server in servers and one.application in {"", name}]
        owed = restarts.combine_conditions(one.conditions for one in own)
        return "" if owed is None else owed.period, max((one.revision for one in own), default=0)

    needed: dict[tuple[str, str, int], set[names.ServerName]] = {}
    for caller in (one for one in roles.values() if one.server in canaries):
        name = document_applications.of_role(document, caller.name)
        for callee in filter(None, (roles.get(references.role_of(one)) for one in caller.references)):
            if callee.server not in canaries or document_applications.of_role(document, callee.name) == name:
                continue
            waiting, other = (callee, caller) if wait_of(callee)[0] else (caller, callee)
            period, revision = wait_of(waiting)
            if other.server is not None and period != wait_of(other)[0]:
                key = (
                    document_applications.of_role(document, other.name),
                    period,
                    max(revision, wait_of(other)[1]),
                )
                needed.setdefault(key, set()).add(other.server)
    added = (
        restarts.with_servers(
            objects.PendingChange(revision, objects.RestartConditions(period), application=name),
            servers,
            ordered,
        )
        for (name, period, revision), servers in sorted(needed.items())
    )
    return msgspec.structs.replace(settings, pending=(*(settings.pending or ()), *added))


def _add_return_conditions(
    settings: objects.RestartPolicy | None,
    lost: objects.Target,
    restored: objects.RevisionPointer,
    document: model.Document,
    admissions: Mapping[names.ServerId, mirror.SignedAdmission],
) -> objects.RestartPolicy | None:
    is_replaced = lost.active.digest != restored.digest and lost.active.revision > restored.revision
    keeps = (*_keeps_of_lost_changes(lost, restored), *([policy.keep_of(document)] if is_replaced else ()))
    keep = max(keeps, key=lambda one: one.replicas, default=objects.MinReadyReplicas())
    settings_or_new = settings or objects.RestartPolicy("", pending=())
    if not keep.replicas or settings_or_new.pending is None:  # a stored target of 0.3.0 has only one `keep`
        return settings
    servers = set(document.servers)
    if lost.early is not None and not is_replaced:
        servers &= _canaries(lost, admissions)
    is_overdue = lost.unconfirmed is not None
    conditions = objects.RestartConditions(
        "", keep.replicas, keep.per, restarts.REVERT, forced=is_overdue, overdue=is_overdue
    )
    change = objects.PendingChange(
        _EARLIER_GENERATION,
        conditions,
        withdrawn=True,
        application="".join(by_application.application_names(lost)),
    )
    listed = (restarts.with_servers(change, servers, sorted(document.servers)), *settings_or_new.pending)
    return msgspec.structs.replace(settings_or_new, pending=listed)


def _keeps_of_lost_changes(
    lost: objects.Target, restored: objects.RevisionPointer
) -> Iterator[objects.MinReadyReplicas]:
    """Yield the `keep` of each change that the target `lost` has begun, and that the restored revision lacks."""
    if lost.early is not None:
        yield lost.early.keep_on_recovery
    if lost.unconfirmed is not None and lost.active.revision > restored.revision:
        yield lost.unconfirmed.keep_on_revert
    for change in (lost.restart_policy and lost.restart_policy.pending) or ():
        is_begun = change.withdrawn or change.revision <= lost.active.revision
        if change.revision > restored.revision and is_begun:
            yield objects.MinReadyReplicas(change.conditions.keep, change.conditions.keep_per)
