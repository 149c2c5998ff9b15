"""Shows a renamed site or role as one change, instead of as a removal and an addition that look like a loss of data.

The result is only for display. Servers stop the role under its old name, and start it under the new one.
"""

from collections.abc import Iterator, Mapping, Sequence

import msgspec

from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import identities, secret_references
from tiercast_core.document.changes import diff

NAME = "name"
"""The path of the change that gives the old and the new name."""
CARRIED_OVER = "the data and the generated secrets of the remaining roles carry over"

_Sites = Mapping[names.SiteName, names.SiteName]


def merge_renames(stored: diff.Difference) -> diff.Difference:
    """Return a difference in which a renamed site is `renamed`, and a renamed role restarts with a new `NAME`."""
    sites = dict(stored.renamed_sites)
    stopping = {
        (change.old.server, change.keeps or _replace_site_name(change.role, change.old.site, sites)): change
        for change in stored.roles
        if change.action is diff.RoleAction.STOP and change.old
    }
    if not (sites or stopping):
        return stored
    roles, gone = [], set()
    for change in stored.roles:
        before = None
        if change.action is diff.RoleAction.START and change.new and change.placed:
            server = change.new.server
            before = stopping.get((server, f"state/{change.placed.identity}/")) or stopping.get((server, change.role))
        if before is None:
            roles.append(_without_secret_pin_change(change, sites))
        else:
            gone.add(before.role)
            changes = (diff.Change(NAME, before.role, change.role),)
            roles.append(
                msgspec.structs.replace(
                    change,
                    action=diff.RoleAction.RESTART,
                    old=before.old,
                    old_second=before.old_second,
                    changes=changes,
                    keeps=before.keeps,
                )
            )
    return msgspec.structs.replace(
        stored,
        sites=tuple(_sites(stored, sites)),
        servers=tuple(_servers(stored, sites)),
        roles=tuple(change for change in roles if change.role not in gone),
    )


def describe_inferred(inferred: Sequence[identities.InferredRename]) -> str:
    """List the renames that a document does not state, each with the line that would state it."""
    return wording.listing((f"{one.kind} {one.old} to {one.new} (`{one.line}` would state it)" for one in inferred), 3)


def _replace_site_name(text: str, site: names.SiteName, sites: _Sites) -> str:
    return text.replace(site, sites.get(site, site))


def former_name(change: diff.RoleChange) -> str:
    """Return the old name of a role in a `merge_renames` difference, or an empty string if the role keeps its name."""
    return change.changes[0].old if change.changes and change.changes[0].path == NAME else ""


def _sites(stored: diff.Difference, sites: _Sites) -> Iterator[diff.SiteOrServerChange]:
    yield from (diff.SiteOrServerChange(old, "renamed", (diff.Change(NAME, old, new),)) for old, new in sites.items())
    renamed = {*sites, *sites.values()}
    yield from (item for item in stored.sites if item.name not in renamed)


def _servers(stored: diff.Difference, sites: _Sites) -> Iterator[diff.SiteOrServerChange]:
    for item in stored.servers:
        changes = tuple(one for one in item.changes if one.path != "site" or sites.get(one.old, "") != one.new)
        if changes or not item.changes:
            yield msgspec.structs.replace(item, changes=changes)


def _without_secret_pin_change(change: diff.RoleChange, sites: _Sites) -> diff.RoleChange:
    """Leave out the new pin of a generated secret that follows the site's name, because its value stays the same."""
    if not (change.old and change.new and change.placed and sites.get(change.old.site) == change.new.site):
        return change
    secrets = change.placed.params.get(secret_references.PARAMETER)
    by_path, same = {one.path: one for one in change.changes}, set()
    for key, secret in secrets.items() if isinstance(secrets, Mapping) else ():
        path = f"params.{secret_references.PARAMETER}.{key}"
        source = by_path.get(f"{path}.from")
        is_generated = isinstance(secret, Mapping) and secret.get("generate")
        if is_generated and source and _replace_site_name(str(source.old), change.old.site, sites) == source.new:
            same.add(f"{path}.pin")
    return msgspec.structs.replace(change, changes=tuple(one for one in change.changes if one.path not in same))
