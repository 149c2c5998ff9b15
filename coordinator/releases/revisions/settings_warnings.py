"""Warns in a plan about the folders that roles begin to read: empty ones, and those that restart replicas together.

A warning appears only in the plan that introduces its cause. A caller learns nothing about keys that it may not read.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from coordinator.keyspace import key_access
from coordinator.request import context
from tiercast import errors
from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import expansion, model, published_keys, references, replica_sets, upward_keys
from tiercast_core.document.changes import transition

RULE: Final = "settings"
CHECKED: Final = 2000  # folders; each takes one read of the store, and other changes wait for a plan

_Use = tuple[bytes, str, str]
"""A published folder, the parameter that names it, and a site at which it is read."""


async def for_document(
    ctx: context.RequestContext, caller: context.Caller, document: model.Document
) -> list[transition.RuleWarning]:
    wanted, active = expansion.expand(document, earlier=ctx.state.document), ctx.state.expanded
    if not (expansion.has_parameter(wanted, "settings") or expansion.has_parameter(wanted, "keys")):
        return []
    unchanged = active.roles if document.keys == active.document.keys else {}
    if new_uses := set(_find_uses(wanted, unchanged)):
        new_uses.difference_update(_find_uses(active, {}))
    messages = [*await _describe_empty_folders(ctx, caller, new_uses), *_describe_replicas(wanted, active)]
    return [transition.RuleWarning(RULE, message) for message in messages]


def _find_uses(expanded: expansion.Expanded, skipped: Mapping[names.RoleName, expansion.PlacedRole]) -> Iterator[_Use]:
    """Omit the folders that are not published, which the static rules report, and those that servers write."""
    written = tuple(upward_keys.of_document(expanded.document).both)
    for placed in (one for kind in references.PROGRAMS for one in expanded.by_type.get(kind, ())):
        if skipped.get(placed.name) is placed:
            continue
        keys = placed.params.get("keys") or ()
        for parameter, name in (("settings", placed.params.get("settings")), *(("keys", one) for one in keys)):
            if not (isinstance(name, str) and name.endswith("/") and placed.site and placed.server):
                continue
            folder = published_keys.absolute_key(name)
            own = tuple(upward_keys.prefix(one, placed.site, placed.server) for one in written)
            is_published = folder.startswith(published_keys.prefixes_for_site(expanded.document, placed.site))
            if is_published and not folder.startswith(own):
                yield folder, parameter, placed.site


async def _describe_empty_folders(ctx: context.RequestContext, caller: context.Caller, uses: set[_Use]) -> list[str]:
    rights = key_access.Rights(caller.person, ctx.master_domain)
    required = {folder for folder, parameter, _ in uses if parameter == "settings"}
    folders, empty, hidden = sorted({folder for folder, _, _ in uses}), list[bytes](), list[bytes]()
    for folder in folders[:CHECKED]:
        try:
            rights.check_read(folder)
        except errors.NotAllowedError:
            hidden.append(folder)
        else:
            if not ((await ctx.store.scan(folder, limit=1)).items or await _has_values_by_site(ctx, folder)):
                empty.append(folder)
    findings = (
        ("there are no keys in {}, so a role with these `settings` waits until you write them", required & {*empty}),
        ("there are no keys in {}, so a program that reads its settings there cannot start", {*empty} - required),
        ("the plan has not checked that there are keys in {}, which you may not read", required & {*hidden}),
        (f"the plan checks only {CHECKED} folders, and not whether there are keys in {{}}", {*folders[CHECKED:]}),
    )
    return [text.format(_list_folders(found)) for text, found in findings if found]


async def _has_values_by_site(ctx: context.RequestContext, folder: bytes) -> bool:
    """Such a folder may have no base, and `site_value_warnings` says what a new site gets from it."""
    if ctx.kv is None:
        return False
    await ctx.kv.load_schemas()
    return bool(published_keys.intersection((folder,), tuple(ctx.kv.owned.sections)))


def _describe_replicas(wanted: expansion.Expanded, active: expansion.Expanded) -> Iterator[str]:
    known, by_set = _group_replicas(active), dict[str, list[tuple[bytes, list[str]]]]()
    for (name, site, folder), roles in sorted(_group_replicas(wanted).items()):
        if len(roles) > 1 and len(known.get((name, site, folder), ())) <= 1:
            by_set.setdefault(name, []).append((folder, roles))
    for (folder, roles), *others in by_set.values():
        elsewhere = f", as do their counterparts at {wording.count(len(others), 'other site')}" if others else ""
        yield (
            f"the replicas {wording.listing(sorted(roles))} can restart together when a key in "
            f"{upward_keys.format_key(folder)} changes{elsewhere}; give their servers fixed addresses instead of "
            "`auto`, so that they can take turns"
        )


def _group_replicas(expanded: expansion.Expanded) -> dict[tuple[str, str, bytes], list[str]]:
    """Return the roles with `settings` by their set, site and folder, if `auto` keeps them from taking turns."""
    groups: dict[tuple[str, str, bytes], dict[str, names.ServerName]] = {}
    for placed in expanded.by_type.get(references.PROCESS, ()):
        folder, wish = placed.params.get("settings"), placed.params.get("settings_turns")
        if isinstance(folder, str) and replica_sets.takes_turns(folder, wish) and placed.site and placed.server:
            key = replica_sets.name_of(expanded, placed), placed.site, published_keys.absolute_key(folder)
            groups.setdefault(key, {})[placed.name] = placed.server
    hidden = {name for name, one in expanded.document.servers.items() if expansion.control_address(one) == model.AUTO}
    return {
        key: list(roles)
        for key, roles in groups.items()
        if len({*roles.values()}) > 1 and not hidden.isdisjoint(roles.values())
    }


def _list_folders(folders: set[bytes]) -> str:
    return wording.listing(upward_keys.format_key(folder) or folder.decode() for folder in sorted(folders))
