"""Remembers the automatic reverts. The user's own copy of the document still contains the failed change, so a revert is
a problem until the user applies a document again, and a plan warns if it repeats the change.

Invariant: a revert is stored by the transaction that carries it out.
"""

import contextlib
import hashlib
from collections.abc import Mapping

import anyio
import anyio.to_thread
import msgspec

from coordinator.releases.revisions import document_source
from coordinator.request import context
from coordinator.state import rollout_record
from coordinator.store import commands
from tiercast import errors
from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import expansion
from tiercast_core.document.changes import diff, transition
from tiercast_core.propagation import role_states

KEY = b"/private/reverts"
RULE = "failed_before"
KEPT = 10
REFRESH_S = 1.0
ROLES, VALUES = 8, 32  # of one revert, and of one role; a part of them identifies the change well enough


class Revert(msgspec.Struct, frozen=True):
    """One automatic revert."""

    revision: int
    """The revision with which the reverted rollout began."""
    digest: names.Digest
    reason: str
    time: float
    changes: Mapping[names.RoleName, tuple[str, ...]] = {}
    """For each role that failed, the fingerprints of the parameters that the revision had changed."""
    is_settled: bool = False
    applications: tuple[str, ...] = ()


class _Cache:
    def __init__(self) -> None:
        self.reverts: tuple[Revert, ...] = ()
        self.state: object = None
        """The coordinator's state from before the reverts were read."""


async def _load(ctx: context.RequestContext) -> tuple[Revert, ...]:
    """Return the stored reverts, oldest first. The store is read only if the coordinator's state has changed."""
    cache, state = ctx.component(_Cache), ctx.root.state
    if cache.state is not state:
        items = (await ctx.store.scan(KEY)).items
        cache.reverts = msgspec.msgpack.decode(items[0].value, type=tuple[Revert, ...]) if items else ()
        cache.state = state
    return cache.reverts


async def refresh(ctx: context.RequestContext) -> None:
    """Update the result of `unsettled_reverts`, unless the store is slow or unavailable."""
    with anyio.move_on_after(REFRESH_S), contextlib.suppress(errors.TiercastError):
        await _load(ctx)


def unsettled_reverts(ctx: context.RequestContext) -> list[Revert]:
    """Return the reverts after which nobody has applied a document, as of the last `refresh`."""
    return [one for one in ctx.component(_Cache).reverts if not one.is_settled]


async def record_operation(
    ctx: context.RequestContext, record: rollout_record.Record, reason: str
) -> commands.Operation:
    """Return the write that stores the automatic revert of a rollout, which has not been carried out yet."""
    acks = (facts.ack for facts in ctx.convergence.facts.values() if facts.ack is not None)
    failed = sorted({one.role for ack in acks for one in ack.roles if role_states.from_ack(one).is_problem})
    revision, changes = record.own_revision, {}
    documents = [
        await ctx.document(number) for number in ((record.previous.revision or record.base.revision), revision)
    ]
    if failed and documents[0] is not None and documents[1] is not None:
        old = await anyio.to_thread.run_sync(expansion.expand, documents[0])
        new = await anyio.to_thread.run_sync(expansion.expand, documents[1])
        changed = [(name, values[:VALUES]) for name in failed if (values := _fingerprints(old, new, name))]
        changes = dict(changed[:ROLES])
    known = ctx.state.records.get(revision)
    digest = record.migration.goal if record.migration else known.digest if known else names.Digest("")
    revert = Revert(
        record.first_version.revision,
        digest,
        reason,
        ctx.clock.wall(),
        changes,
        applications=record.applications,
    )
    return _put((*await _load(ctx), revert)[-KEPT:])


async def mark_settled_operations(ctx: context.RequestContext, application: str = "") -> tuple[commands.Operation, ...]:
    """Return the writes that settle the reverts, because the user has applied a document or an
    application's section.
    """
    reverts = await _load(ctx)
    settled = tuple(
        msgspec.structs.replace(one, is_settled=True) if not application or one.applications == (application,) else one
        for one in reverts
    )
    return () if settled == reverts else (_put(settled),)


async def repeated_failure_warnings(
    ctx: context.RequestContext, document: document_source.Prepared
) -> list[transition.RuleWarning]:
    """Return a warning about the latest revert whose failed change a new document repeats."""
    for revert in reversed(await _load(ctx)):
        new = await anyio.to_thread.run_sync(expansion.expand, document.document)
        roles = [
            name
            for name, values in revert.changes.items()
            if set(values) <= set(_fingerprints(ctx.state.expanded, new, name))
        ]
        if roles or revert.digest == document.digest:
            change = f"the change of {wording.listing(roles)} in revision" if roles else "revision"
            message = f"this repeats {change} {revert.revision}, which failed and was reverted automatically"
            return [transition.RuleWarning(RULE, f"{message}; see `tiercast history`")]
    return []


def _put(reverts: tuple[Revert, ...]) -> commands.Operation:
    return commands.put(KEY, msgspec.msgpack.encode(reverts))


def _fingerprints(old: expansion.Expanded, new: expansion.Expanded, name: names.RoleName) -> tuple[str, ...]:
    """Return a fingerprint of the path and the new value of each parameter of a role that differs."""
    if name not in new.roles:
        return ()
    before = old.roles[name].params if name in old.roles else {}
    encoded = (
        msgspec.json.encode((change.path, change.new), order="sorted")
        for change in diff.changed_values(before, new.roles[name].params)
    )
    return tuple(hashlib.sha256(one).hexdigest()[:16] for one in encoded)
