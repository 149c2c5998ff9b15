"""Moves a rollout to a new revision, after another change has passed it. The rollout keeps its ID and its progress."""

from collections.abc import Iterable, Iterator

import msgspec

from coordinator.request import context
from coordinator.restarts import pending
from coordinator.state.rollout_record import Record
from tiercast_core import names
from tiercast_core.propagation import convergence
from tiercast_core.propagation.protocol import objects


def with_revision(record: Record, version: names.Version, digest: names.Digest, rollout: names.RolloutId) -> Record:
    """Return a record whose steps name another revision."""
    steps = tuple(msgspec.structs.replace(step, version=version, digest=digest) for step in record.steps)
    return msgspec.structs.replace(record, steps=steps, rollout=rollout, first_revision=record.first_version.revision)


def renumber_activated_rollout(
    ctx: context.RequestContext,
    record: Record,
    version: names.Version,
    digest: names.Digest,
    rollout: names.RolloutId,
) -> Record:
    """Return an activated rollout that continues with the active revision `version`."""
    record = msgspec.structs.replace(_with_offline_servers_noted(ctx, record), activated_as=record.own_revision)
    return with_revision(record, version, digest, rollout)


def renumber_staged_rollout(
    ctx: context.RequestContext,
    record: Record,
    active: names.Version,
    prepared: objects.Record,
    rollout: names.RolloutId,
) -> Record:
    """Return a staged rollout that continues with the revision `prepared`, which is based on the revision `active`."""
    record = msgspec.structs.replace(
        _with_offline_servers_noted(ctx, record),
        base=active,
        previous=active,
        earlier_revisions=(*record.earlier_revisions, record.version.revision),
    )
    return with_revision(record, names.Version(prepared.generation, prepared.revision), prepared.digest, rollout)


def _with_offline_servers_noted(ctx: context.RequestContext, record: Record) -> Record:
    """Record which servers are offline when a rollout gets a new revision, which cannot have cut them off."""
    facts = ctx.convergence.facts
    offline = (
        server
        for server in record.servers
        if server in facts and not facts[server].links and facts[server].sync is not convergence.Sync.LOST
    )
    return msgspec.structs.replace(record, released_offline=tuple(dict.fromkeys((*record.released_offline, *offline))))


def renumber_pending_changes(
    changes: Iterable[pending.PendingChange], old: int, new: int
) -> Iterator[pending.PendingChange]:
    """Move the pending changes of the staged revision `old` to the revision `new`."""
    return (
        pending.PendingChange(msgspec.structs.replace(owed.change, revision=new), owed.servers)
        if owed.change.revision == old and not owed.change.withdrawn
        else owed
        for owed in changes
    )


def stable_canary_selection(early: objects.EarlyServers | None, record: Record) -> objects.EarlyServers | None:
    """Return a selection of canaries that stays the same when the rollout gets a new revision."""
    return early and msgspec.structs.replace(early, hashed_with=record.first_version.revision)
