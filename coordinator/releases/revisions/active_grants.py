"""Finds the applications that an account may deploy now: those that its scopes name, and that have a grant in the
current document.

Only source files hold grants, and a recovery can adopt a revision without them. The grants of the last active source
then stay in force, except for those that a later document shows to have changed.
"""

import anyio.to_thread

from coordinator.auth import accounts, scopes
from coordinator.releases.revisions import kept_source
from coordinator.request import context
from tiercast_core.document import grant_fit, grants


class _Cache:
    """The grants, and the version and the migration for which they were read."""

    key: object = None
    found: grants.Grants = frozendict()


class _PreparedCache(_Cache):
    """The same for the prepared revision."""


async def differ_from(ctx: context.RequestContext, texts: kept_source.Texts) -> bool:
    """Return whether a source has other grants than the current document."""
    return await kept_source.declared_grants(texts) != await kept_source.declared_grants(
        await kept_source.current(ctx.root)
    )


async def _read(root: context.RequestContext) -> grants.Grants:
    texts, state = await kept_source.current(root), root.state
    if texts or not kept_source.is_recovered(root):
        return await kept_source.declared_grants(texts)
    revision = await kept_source.last_active_source_revision(root)
    result = await kept_source.declared_grants(await kept_source.files_of_revision(root, revision)) if revision else {}
    if not result or (earlier := await root.document(revision)) is None:
        return {}
    removed = earlier.applications.keys() - state.document.applications.keys()
    result = {name: grant for name, grant in result.items() if name not in removed}
    with_outcome = {one.version.revision for one in state.rollouts.values()}
    for staged in state.records.keys() - with_outcome:  # it may have become active after the backup
        if revision < staged < state.version.revision and (texts := await kept_source.files_of_revision(root, staged)):
            later = await kept_source.declared_grants(texts)
            result = {name: one for name, one in result.items() if _is_within(one, later.get(name))}
    return await anyio.to_thread.run_sync(grant_fit.uncontradicted, result, state.expanded)


def _is_within(grant: grants.Grant, other: grants.Grant | None) -> bool:
    return other is not None and set(grant.users) <= set(other.users) and set(grant.keys) <= set(other.keys)


async def in_force(ctx: context.RequestContext) -> grants.Grants:
    """Return the grants that apply now."""
    root, cache = ctx.root, ctx.component(_Cache)
    while cache.key != (key := (root.state.version, root.state.latest_rollout.migration)):
        found = await _read(root)
        if key == (root.state.version, root.state.latest_rollout.migration):
            cache.key, cache.found = key, found
    return cache.found


async def granted_applications(ctx: context.RequestContext) -> frozenset[str]:
    """Return the applications that have a grant."""
    return frozenset(await in_force(ctx))


async def granted_in_prepared_revision(ctx: context.RequestContext) -> frozenset[str]:
    """Return the applications that have a grant in the revision that is distributed but not active, if there is one."""
    prepared, cache = ctx.root.state.prepared, ctx.component(_PreparedCache)
    if prepared is None:
        return frozenset()
    if cache.key != (revision := prepared.record.revision):
        texts = await kept_source.files_of_revision(ctx.root, revision)
        cache.found, cache.key = await kept_source.declared_grants(texts), revision
    return frozenset(cache.found)


async def deployable_by(ctx: context.RequestContext, person: accounts.Person) -> frozenset[str]:
    """Return the applications that an account's scopes let it deploy now."""
    named = frozenset[str]() if person.is_demoted else scopes.deployed_applications(person.scopes)
    return named and named & await granted_applications(ctx)
