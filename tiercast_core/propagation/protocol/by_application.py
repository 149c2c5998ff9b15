"""Divides the signed target and a server's ack among the applications. The module is pure.

Each application on a server behaves like a server of its own: it follows its own view of the target, runs its own
revision, and has its own ack. The code for a single release therefore works unchanged on these views.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

import msgspec

from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import applications, expansion, model
from tiercast_core.propagation.protocol import messages, objects

_FIELDS = messages.ApplicationAck.__struct_fields__[1:]


def application_names(target: objects.Target | None) -> tuple[str, ...]:
    """Return the applications that a target releases independently, including `default`, or an empty tuple."""
    return () if target is None else tuple(one.name for one in target.applications)


def target_for_application(target: objects.Target, name: str) -> objects.Target:
    """Return the target as one application sees it. An application that the target does not list follows `default`."""
    if not target.applications:
        return target
    parts = {one.name: one for one in target.applications}
    own = parts.get(name) or parts[applications.DEFAULT]
    changes = pending_changes_for(target, (own.name,))
    restart_policy = own.restart_policy
    if restart_policy is not None or changes or own.joint_hold != objects.HeldServers():
        restart_policy = restart_policy or objects.RestartPolicy("")
        restart_policy = msgspec.structs.replace(
            restart_policy, hold=restart_policy.hold.union(own.joint_hold), pending=changes
        )
    return msgspec.structs.replace(target, early=own.early, window=restart_policy, applications=())


def is_staged(target: objects.Target) -> bool:
    """Return whether a staged rollout of the system or of any application has reached some servers."""
    return target.early is not None or any(one.early is not None for one in target.applications)


def pending_changes_for(target: objects.Target, wanted: Collection[str]) -> tuple[objects.PendingChange, ...]:
    """Return the pending changes of some applications. A change that names no application applies to all of them."""
    changes = (target.restart_policy and target.restart_policy.pending) or ()
    return tuple(change for change in changes if not change.application or change.application in wanted)


def ack_for_applications(ack: messages.AckState, wanted: Collection[str]) -> messages.AckState:
    """Return the ack that a server would send if it ran only the `wanted` applications."""
    if not ack.applications:
        return ack
    named = {name for part in ack.applications for name in part.applications}
    has_rest = not named.issuperset(wanted)
    parts = [
        part
        for part in ack.applications
        if (any(name in wanted for name in part.applications) if part.applications else has_rest)
    ]
    return _summarise(ack, parts) if parts else ack


def combine_acks(acks: Mapping[str, messages.AckState]) -> messages.AckState:
    """Return a server's ack from the acks of its applications, which include `default`. If one of them lists a role,
    each must list all its roles that are not ready.
    """
    groups: dict[messages.ApplicationAck, list[str]] = {}
    for name, ack in sorted(acks.items()):
        part = messages.ApplicationAck((), *(getattr(ack, field) for field in _FIELDS))
        groups.setdefault(part, []).append(name)
    if len(groups) == 1:
        return acks[applications.DEFAULT]
    parts = [
        part if applications.DEFAULT in group else msgspec.structs.replace(part, applications=tuple(group))
        for part, group in groups.items()
    ]
    return _summarise(acks[applications.DEFAULT], parts)


def _summarise(ack: messages.AckState, parts: Sequence[messages.ApplicationAck]) -> messages.AckState:
    """Describe the oldest revision, the least progress and the worst outcome among the `parts` of an ack."""
    oldest = min(parts, key=lambda part: part.version)
    worst = max(
        parts,
        key=lambda part: (
            part.outcome is not messages.Outcome.OK,
            bool(part.code),
            part.code not in messages.DEFERRING,
        ),
    )
    waiting = next((part for part in parts if part.code in messages.DEFERRING), None)
    reported = worst if waiting is None else waiting
    is_masked = reported is not worst and worst.code not in messages.DEFERRING
    details = (worst.detail, reported.detail) if is_masked else (reported.detail,)
    roles = sorted((one for part in parts for one in part.roles), key=lambda one: one.outcome is messages.Outcome.OK)
    return msgspec.structs.replace(
        ack,
        version=oldest.version,
        digest=oldest.digest,
        level=min(part.level for part in parts),
        outcome=worst.outcome,
        code=reported.code,
        detail="; ".join(filter(None, details))[: limits.DETAIL_CHARACTERS],
        roles=tuple(roles[: limits.ACK_ROLES]),
        awaited_revision=reported.awaited_revision,
        wait_reason=reported.wait_reason,
        masked_code=worst.code if is_masked else worst.masked_code,
        applications=tuple(parts) if len(parts) > 1 else (),
    )


def versions(ack: messages.AckState) -> Iterable[names.Version]:
    """Return every revision that a server runs for one of its applications."""
    return {ack.version, *(part.version for part in ack.applications)}


def running_roles(
    ack: messages.AckState,
    server: names.ServerName,
    documents: Mapping[names.Version, expansion.Expanded | None],
    active: model.Document,
) -> Iterator[tuple[expansion.PlacedRole, messages.AckState]]:
    """Yield each enabled role that a server runs, with the ack of the role's application. `documents` has the documents
    of the ack's `versions`, and the roles of a missing document are left out.
    """
    for version in versions(ack):
        expanded = documents.get(version)
        for placed in () if expanded is None else expanded.by_server.get(server, ()):
            own = ack
            if ack.applications and expanded is not None:
                own = ack_for_applications(ack, (applications.owner(expanded.document, active, placed),))
            if placed.enabled and own.version == version:
                yield placed, own
