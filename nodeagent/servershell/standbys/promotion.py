"""Handles `tiercast server promote`, which makes a standby on this server active without the usual majority vote of
the servers.
"""

import msgspec

from nodeagent.servershell.standbys import votes
from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import standby
from tiercast_core.propagation.failover import explanations, naming, succession, voting
from tiercast_core.propagation.protocol import activity


class Request(msgspec.Struct, frozen=True):
    """A request to make a standby on this server active. If `fence` is None, the request is a dry run that only
    reports what a promotion would do.
    """

    role: str
    fence: int | None = None
    """The fencing number that the dry run returned, before the administrator confirmed the promotion. The request
    has no effect if another instance has been chosen as active since then.
    """


class Response(msgspec.Struct, frozen=True):
    refusal: str = ""
    hint: str = ""
    warning: str = ""
    fence: int = 0
    is_active: bool = False
    is_chosen: bool = False
    """Whether the instance has been chosen as the active one and has a majority, so that it is active or about to
    be.
    """


def respond(own: votes.Votes, request: Request, now: float) -> Response:
    """Handle a request to make a standby on this server active. Return the result, or the reason why the request is
    rejected.

    A request that the administrator has confirmed forces the promotion in this server's next failover vote. An
    unconfirmed request changes nothing, and only returns a warning about possible data loss.
    """
    current = naming.Names() if own.revision is None else naming.Names.from_revision(own.revision.expanded)
    local = {
        current.instance(local_instance).role: voter
        for voter in own.participants.values()
        for local_instance in voter.local_instances()
    }
    participant = local.get(names.RoleName(request.role))
    if participant is None:
        hint = f"the roles with standbys on this server are {wording.listing(sorted(local))}" if local else ""
        return Response(f"this server runs no role named {request.role[:64]!r} that has standbys", hint)
    record, view = current.record(participant.record), current.view(participant.view(now))
    instance = standby.Instance(participant.me, names.RoleName(request.role))
    is_active = instance in view.seen and view.seen[instance].told.mode == activity.ACTIVE
    has_data = is_active or instance not in view.seen or view.seen[instance].has_data
    is_chosen = record.holder == instance and participant.has_majority(now) and has_data
    if is_chosen:
        return Response(fence=record.fence, is_active=is_active, is_chosen=True)
    if refusal := _rejection_reason(participant, instance, view):
        return Response(
            refusal, f"run `tiercast switchover {standby.display_name(record.name)}` through the coordinator"
        )
    if request.fence is not None:
        own.intents[participant.record.name] = succession.Intent(
            request=succession.Request(current.inverse().instance(instance), request.fence, force=True)
        )
    return Response(warning=explanations.loss_warning(record, instance, view), fence=record.fence)


def _rejection_reason(participant: voting.Participant, instance: standby.Instance, view: succession.View) -> str:
    for other, seen in view.seen.items():
        if other != instance and seen.told.mode == activity.ACTIVE:
            return f"{other} is active and reachable from {participant.me}"
    return ""
