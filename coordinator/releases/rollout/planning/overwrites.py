"""Keeps an apply from undoing the change of another account, or from replacing its prepared revision, unless the
request confirms that.
"""

import re
from collections.abc import Iterable, Mapping

from coordinator.auth import sso
from coordinator.releases.revisions import document_source, plan
from coordinator.releases.rollout.planning import guards
from coordinator.releases.rollout.rules.policy import Kind
from coordinator.releases.rollout.tracks import composition, request, routing, scopes
from coordinator.request import context
from tiercast import errors
from tiercast.api import base
from tiercast.common import wording
from tiercast_core.document import expansion
from tiercast_core.document.changes import transition
from tiercast_core.propagation.protocol import objects

_MIGRATION_STEP = re.compile(r"step \d+ of \d+: .* \(([^()]+)\)", re.DOTALL)
"""The message of a migration's step, which alone names the account in a revision of 0.13.0 or earlier."""


def find(
    ctx: context.RequestContext, caller: context.Caller, change: request.ChangeRequest, undone: Mapping[int, str]
) -> tuple[base.Overwrite, ...]:
    """Return the work of other accounts that a change would overwrite. `undone` describes the changes that it would
    undo, by their revision.
    """
    authors = {number: account_of(ctx.state.records[number]) for number in undone if number in ctx.state.records}
    found = [
        base.Overwrite(author, undone[number]) for number, author in authors.items() if author not in {"", caller.name}
    ]
    prepared = ctx.root.state.merely_prepared
    if prepared and prepared.author != caller.name and not change.has_prepared_document:
        message = f"{_describe_prepared(prepared)} would be replaced"
        found.append(base.Overwrite(prepared.author, message, is_prepared=True))
    return tuple(found)


def list_replaced(ctx: context.RequestContext, proposal: request.Proposal) -> tuple[str, ...]:
    """Name the work that a change ends without a confirmation: the rollouts that it is told to replace, and the
    caller's own prepared revision.
    """
    change, prepared = proposal.request, ctx.root.state.merely_prepared
    rollouts = (proposal.running, *routing.concurrent_rollouts(ctx, change.applications).values())
    found = [guards.describe(one) for one in rollouts if one and change.options.replace]
    is_kept = proposal.is_unchanged or change.has_prepared_document
    if prepared and prepared.author == proposal.caller.name and not is_kept:
        found.append(_describe_prepared(prepared))
    return tuple(found)


def _describe_prepared(prepared: objects.Record) -> str:
    suffix = f" ({prepared.message})" if prepared.message else ""
    return f"the prepared revision {prepared.revision} by {prepared.author}{suffix}"


async def ended_trial(
    ctx: context.RequestContext, caller: context.Caller, document: document_source.Prepared
) -> tuple[base.Overwrite, ...]:
    """Return the staged release of another account that a change replaces, if the change's document lacks a part of it
    and the release yields only because it has the default stages.
    """
    record = ctx.state.latest_rollout.staged
    if record is None or not record.is_on_trial or record.author == caller.name:
        return ()
    scope, staged = await scopes.of_revision(ctx, record.own_revision), await composition.staged_document(ctx, record)
    old, new = [await plan.run_in_thread_if_large(one, expansion.expand, one.document) for one in (staged, document)]
    if scope is not None and not scope.servers_losing_values(old, new):
        return ()
    suffix = f" ({record.message})" if record.message else ""
    return (base.Overwrite(record.author, f"{record.name} by {record.author}{suffix} is on trial, and would be lost"),)


def account_of(record: objects.Record) -> str:
    """Return the account that asked for a revision, or an empty string if none did."""
    if record.author == context.COORDINATOR:
        step = _MIGRATION_STEP.fullmatch(record.message)
        author = record.requester or (step[1] if step else "")
    else:
        author = record.author
    is_procedure = " " in author and not author.startswith(sso.NAME_PREFIX)  # such as `store recover`
    return "" if is_procedure else author


def prepared_warnings(found: Iterable[base.Overwrite]) -> tuple[transition.RuleWarning, ...]:
    return tuple(transition.RuleWarning("replace", one.message) for one in found if one.is_prepared)


def plan_warnings(proposal: request.Proposal) -> tuple[transition.RuleWarning, ...]:
    """Say in a plan that the apply needs a confirmation."""
    authors = wording.listing(sorted({one.author for one in unconfirmed(proposal)}))
    message = f"this change overwrites the work of {authors}; to confirm, add --overwrite"
    return (transition.RuleWarning("overwrite", message),) if authors else ()


def check(proposal: request.Proposal) -> None:
    """Raise `ConflictError` if an apply or a preparation would overwrite the work of another account by accident."""
    found = unconfirmed(proposal)
    if not found:
        return
    remedies = {
        "activate the prepared revision with `tiercast apply --prepared`"
        if one.is_prepared
        else "copy the change from `tiercast history --diff` into your file"
        for one in found
    }
    raise errors.ConflictError(
        wording.listing((one.message for one in found), separator="; "),
        hint=f"to keep it, {' and '.join(sorted(remedies))}; to overwrite it, add --overwrite",
    )


def unconfirmed(proposal: request.Proposal) -> tuple[base.Overwrite, ...]:
    """Return what the request must still confirm. A rollback, a rotation or an upgrade needs no confirmation."""
    change = proposal.request
    is_guarded = change.kind in {Kind.APPLY, Kind.PREPARE} and not proposal.caller.entry.local
    return proposal.overwritten if is_guarded and not (change.overwrite or proposal.repeats_staged_rollout) else ()
