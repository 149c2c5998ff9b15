"""Finds the applications that an account may deploy now: those that its scopes name, and that have a grant in the
current document.
"""

import anyio.to_thread

from coordinator.config.reading import application_sections
from coordinator.domains import accounts, scopes
from coordinator.mic.config import kept_source
from coordinator.mic.request import context


class _Cache:
    """The applications that have a grant, and the version and the migration for which they were read."""

    key: object = None
    applications: frozenset[str] = frozenset()


async def granted_applications(ctx: context.RequestContext) -> frozenset[str]:
    """Return the applications that have a grant. Only source files hold grants, so a revision without them has none."""
    root, cache = ctx.root, ctx.component(_Cache)
    while cache.key != (key := (root.state.version, root.state.latest_rollout.migration)):
        texts, found = await kept_source.current(root), frozenset[str]()
        if kept_source.is_source(texts):
            files = tuple((file.name, file.text) for file in texts)
            found = frozenset(await anyio.to_thread.run_sync(application_sections.declared_grants, files))
        if key == (root.state.version, root.state.latest_rollout.migration):
            cache.key, cache.applications = key, found
    return cache.applications


async def deployable_by(ctx: context.RequestContext, person: accounts.Person) -> frozenset[str]:
    """Return the applications that an account's scopes let it deploy now."""
    named = frozenset[str]() if person.is_demoted else scopes.deployed_applications(person.scopes)
    return named and named & await granted_applications(ctx)
