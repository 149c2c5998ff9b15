"""Lets the data and the secrets of a program follow a rename of its role, its group or its site, and rejects a change
that may or may not be a rename.
"""

from collections.abc import Mapping, Sequence

import anyio.to_thread
import msgspec

from coordinator.releases.revisions import earlier_roles
from coordinator.request import context
from coordinator.secrets import records, revisions, versions
from coordinator.state import secret_index
from tiercast import errors
from tiercast.common import wording
from tiercast_core.document import expansion, identities, model, secret_references
from tiercast_core.document.changes import removal_guard, site_renames, transition
from tiercast_core.document.migration import steps
from tiercast_core.trust import secret_values

RULE = "rename"
LISTED = 3  # ambiguous renames in one error


class InferredRenames(msgspec.Struct, frozen=True):
    """The renames that an uploaded document does not state, and their ambiguities."""

    roles: tuple[identities.InferredRename, ...] = ()
    ambiguities: tuple[identities.Ambiguity, ...] = ()
    sites: site_renames.RenameAnalysis = site_renames.RenameAnalysis()


async def resolve(
    ctx: context.RequestContext,
    document: model.Document,
    former: site_renames.Former | None,
    *,
    is_large: bool,
) -> tuple[model.Document, InferredRenames]:
    """Return an uploaded document with the identities that its programs have in the running system, and what had to be
    inferred. `former` has what a `tiercast/2` source states about the names of its sites.
    """
    active = ctx.state.expanded
    history = await earlier_roles.history(ctx, document)
    added = document.sites.keys() - active.document.sites.keys()
    earlier = await earlier_roles.sites(ctx, added) if added and former is not None else {}
    secrets = await records.load(ctx) if added and active.document.sites.keys() - document.sites.keys() else {}

    def compute() -> tuple[model.Document, InferredRenames]:
        new = expansion.expand(document, earlier=active.document)
        roles = identities.resolve(active, new, history)
        sites = (
            site_renames.analyze_added_sites(active, new, former, earlier, secrets)
            if added
            else site_renames.RenameAnalysis()
        )
        return roles.document, InferredRenames(roles.renames, (*sites.ambiguities, *roles.ambiguities), sites)

    return await anyio.to_thread.run_sync(compute) if is_large else compute()


def add_to_plan(
    found: InferredRenames, plan: transition.Plan, migration_plan: steps.MigrationPlan | None
) -> tuple[transition.Plan, steps.MigrationPlan | None]:
    """Add the inferred renames and the harmless ambiguities to a plan, and to the last step of its migration."""
    inferred = (*found.sites.renames, *found.roles)
    warnings = tuple(
        transition.RuleWarning(RULE, "; ".join((one.message, *one.readings)))
        for one in found.ambiguities
        if not one.forbids
    )
    if not (inferred or warnings) or plan.verdict == "unchanged":
        return plan, migration_plan

    def extended(one: transition.Plan) -> transition.Plan:
        return msgspec.structs.replace(one, renames=inferred, warnings=(*one.warnings, *warnings))

    if migration_plan is not None and migration_plan.steps and (last := migration_plan.steps[-1]).plan is not None:
        last = msgspec.structs.replace(last, plan=extended(last.plan))
        migration_plan = msgspec.structs.replace(migration_plan, steps=(*migration_plan.steps[:-1], last))
    return extended(plan), migration_plan


def check_ambiguities(found: InferredRenames) -> None:
    """Raise `RefusedError` if a change can be read in several ways, and data or secrets depend on the reading."""
    _reject_ambiguities([one for one in found.ambiguities if one.forbids])


def check_removals(found: InferredRenames, removals: removal_guard.Removals, allowed: int) -> None:
    """Raise `RefusedError` if `--allow-removals` contradicts an inferred rename, or if it is missing although a removed
    site may only be renamed.
    """
    if allowed in {removal_guard.UNSAID, removal_guard.NO_SITE} or 0 <= allowed < removals.count:
        _reject_ambiguities(found.sites.replacements, f"to remove {removals}, add --allow-removals {removals.count}")
    if allowed > removals.count:
        evidence = f"--allow-removals {allowed} may confirm its removal"
        of_roles = (
            identities.Ambiguity(
                f"the role {one.new} has the settings of the removed role {one.old}, but {evidence}",
                (
                    f"if {one.old} is renamed, add `{one.line}` to the params of {one.new}",
                    f"if {one.old} is removed, add `identity: {one.new}`",
                ),
            )
            for one in found.roles
        )
        of_sites = (site_renames.ambiguity(one, evidence) for one in found.sites.guessed)
        _reject_ambiguities(
            [*of_sites, *of_roles],
            f"to confirm only the other removals, use --allow-removals {removals.count}",
        )


def _reject_ambiguities(ambiguities: Sequence[identities.Ambiguity], *other_readings: str) -> None:
    if ambiguities:
        messages = wording.listing((one.message for one in ambiguities), LISTED, separator="; ")
        readings = (reading for one in ambiguities[:LISTED] for reading in one.readings)
        raise errors.RefusedError(f"the change is ambiguous: {messages}", hint="; ".join((*readings, *other_readings)))


async def inherited_secrets(
    ctx: context.RequestContext,
    document: model.Document,
    stored: Mapping[str, secret_index.Secret],
    author: str,
) -> tuple[versions.VersionToRollOut, ...]:
    """Return the versions that give renamed secrets their current values. A secret that an operator maintains is left
    alone, unless a stored revision returns to it.
    """
    old = ctx.state.document
    if old.roles.keys() <= document.roles.keys() and old.sites.keys() <= document.sites.keys():
        return ()
    renamed = await anyio.to_thread.run_sync(_renamed_secrets, ctx.state.expanded, document, stored)
    active, result = revisions.active_pins(ctx), []
    for name, former in sorted(renamed.items()):
        payload = (
            await records.read_decrypted_payload(ctx, active[former].pin)
            if former in active and name not in active
            else None
        )
        if payload is not None:
            secret = stored.get(name, secret_index.Secret(name, 0, ()))
            in_use = [version.pin for version in secret.versions]
            result.append(
                await versions.version_for_value(ctx, author, secret, secret_values.value_of(payload), None, in_use)
            )
    versions.check_fits_transaction(len(result), "rename the sites in several changes")
    return tuple(result)


def _renamed_secrets(
    active: expansion.Expanded, document: model.Document, stored: Mapping[str, secret_index.Secret]
) -> dict[str, str]:
    expanded = expansion.expand(document)
    programs = list(expansion.programs(expanded))
    used = {one for placed in programs for one in secret_references.of_params(placed.params)}
    pinned = {one.name for one in used if one.name in stored and stored[one.name].version_by_pin(one.pin)}
    wanted = secret_references.to_generate(programs) | pinned
    return {new: old for old, new in identities.renamed_secrets(active, expanded) if new in wanted}
