"""Finds the applications that an account may deploy now: those that its scopes name, and that have a grant in the
current document.
"""

import anyio.to_thread

from coordinator.config import grants
from coordinator.config.reading import application_sections
from coordinator.domains import accounts, scopes
from coordinator.mic.config import kept_source
from coordinator.mic.request import context


class _Cache:
    """The applications that have a grant, and the version and the migration for which they were read."""

    key: object = None
    applications: frozenset[str] = frozenset()


class _PreparedCache(_Cache):
    """The same for the prepared revision."""


async def _grants_in(texts: kept_source.Texts) -> grants.Grants:
    if not kept_source.is_source(texts):
        return {}
    files = tuple((file.name, file.text) for file in texts)
    return await anyio.to_thread.run_sync(application_sections.declared_grants, files)


async def differ_from(ctx: context.RequestContext, texts: kept_source.Texts) -> bool:
    """Return whether a source has other grants than the current document."""
    return await _grants_in(texts) != await _grants_in(await kept_source.current(ctx.root))


async def granted_applications(ctx: context.RequestContext) -> frozenset[str]:
    """Return the applications that have a grant. Only source files hold grants, so a revision without them has none."""
    root, cache = ctx.root, ctx.component(_Cache)
    while cache.key != (key := (root.state.version, root.state.latest_rollout.migration)):
        found = frozenset(await _grants_in(await kept_source.current(root)))
        if key == (root.state.version, root.state.latest_rollout.migration):
            cache.key, cache.applications = key, found
    return cache.applications


async def granted_in_prepared_revision(ctx: context.RequestContext) -> frozenset[str]:
    """Return the applications that have a grant in the revision that is distributed but not active, if there is one."""
    prepared, cache = ctx.root.state.prepared, ctx.component(_PreparedCache)
    if prepared is None:
        return frozenset()
    if cache.key != (revision := prepared.record.revision):
        texts = await kept_source.files_of_revision(ctx.root, revision)
        cache.applications, cache.key = frozenset(await _grants_in(texts)), revision
    return cache.applications


async def deployable_by(ctx: context.RequestContext, person: accounts.Person) -> frozenset[str]:
    """Return the applications that an account's scopes let it deploy now."""
    named = frozenset[str]() if person.is_demoted else scopes.deployed_applications(person.scopes)
    return named and named & await granted_applications(ctx)
