"""Lets the data and the secrets of a program follow a rename of its role, its group or its site."""

from collections.abc import Mapping

import anyio.to_thread

from coordinator import features, names
from coordinator.config import expansion, identities, model, secret_references
from coordinator.mic.config import known_versions
from coordinator.mic.request import context
from coordinator.mic.secrets import records, revisions, versions
from coordinator.mic.state import secret_index
from coordinator.trust import secret_values

SEARCHED_BYTES = (
    32 * 1024 * 1024
)  # of earlier revisions; all of them unless the system has thousands of servers
_MARK = f'"{expansion.IDENTITY}":'.encode()
_Identities = dict[names.RoleName, names.RoleName]


class _Renamed(dict[names.Digest, _Identities]):
    """The identities of the renamed roles in each stored revision, by the digest of the revision."""


async def with_identities(
    ctx: context.RequestContext, document: model.Document, *, is_large: bool
) -> model.Document:
    """Return an uploaded document with the identities that its programs have in the running system."""
    active, older = ctx.state.expanded, known_versions.older(ctx)
    outdated = {name for name, one in older.items() if one.agent < features.HANDOVER.since}
    returning = await _returning(ctx, document.roles.keys() - active.roles.keys())

    def carry_over() -> model.Document:
        return identities.carried_over(
            active, expansion.expand(document, earlier=active.document), outdated, returning
        )

    return await anyio.to_thread.run_sync(carry_over) if is_large else carry_over()


async def _returning(ctx: context.RequestContext, added: set[names.RoleName]) -> _Identities:
    """Return the identities of the added roles that were renamed and then removed, so that they get their data back."""
    known, result, records_ = ctx.component(_Renamed), _Identities(), ctx.state.records
    for digest in known.keys() - {record.digest for record in records_.values()}:
        del known[digest]
    for revision in sorted(records_)[-1 - SEARCHED_BYTES // max(len(ctx.state.body), 1) :] if added else ():
        if (renamed := known.get(digest := records_[revision].digest)) is None:
            body = await ctx.body(revision) or b""
            renamed = known[digest] = (
                await anyio.to_thread.run_sync(_renamed_roles, body) if _MARK in body else {}
            )
        result |= {name: renamed[name] for name in added & renamed.keys()}
    return result


def _renamed_roles(body: bytes) -> _Identities:
    expanded = expansion.expand(model.decode_by_parts(body), referring=False)
    return {one.name: one.identity for one in expanded.roles.values() if one.identity != one.name}


async def inherited_secrets(
    ctx: context.RequestContext,
    document: model.Document,
    stored: Mapping[str, secret_index.Secret],
    author: str,
) -> tuple[versions.Rotation, ...]:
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
            await records.payload(ctx, active[former].pin)
            if former in active and name not in active
            else None
        )
        if payload is not None:
            secret = stored.get(name, secret_index.Secret(name, 0, ()))
            in_use = [version.pin for version in secret.versions]
            result.append(
                await versions.with_value(ctx, author, secret, secret_values.value_of(payload), None, in_use)
            )
    versions.check_count(len(result), "rename the sites in several changes")
    return tuple(result)


def _renamed_secrets(
    active: expansion.Expanded, document: model.Document, stored: Mapping[str, secret_index.Secret]
) -> dict[str, str]:
    expanded = expansion.expand(document)
    programs = list(expansion.programs(expanded))
    used = {one for placed in programs for one in secret_references.of_params(placed.params)}
    pinned = {one.name for one in used if one.name in stored and stored[one.name].pinned(one.pin)}
    wanted = secret_references.to_generate(programs) | pinned
    return {new: old for old, new in identities.renamed_secrets(active, expanded) if new in wanted}
