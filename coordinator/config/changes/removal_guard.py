"""Counts what a change removes. The result is one number, which the user can confirm with `--allow-removals`.

Each of the following counts as one removal:

- a removed server, including all its roles
- a role that stops on a remaining server, unless it is only renamed
- a removed site that has no servers

If a change removes nothing, the count is 0. If a change removes the whole system, the count is at least the number
of servers.
"""

from collections.abc import Mapping

import msgspec

from coordinator import names
from coordinator.config import model, topology
from coordinator.config.changes import diff, renames
from tiercast import errors
from tiercast.common import limits, wording

UNSAID = -1
"""The API's default limit on removals: a change is rejected only if it removes most of a large system."""
NO_SITE = -2
"""The command line's default limit on removals: a change is rejected if it removes a whole site or most of a large
system.
"""
UNGUARDED = -3
"""The limit on removals that allows any change."""


class Removals(msgspec.Struct, frozen=True):
    """The sites, servers and roles that one change removes."""

    sites: tuple[names.SiteName, ...] = ()
    servers: int = 0
    roles: int = 0
    """The number of roles that stop on servers which stay in the system."""
    count: int = 0
    most: bool = False
    """Whether the change removes most of a large system."""

    def __str__(self) -> str:
        """Return a phrase such as `the site north, 5 servers and 2 roles`."""
        sites = wording.listing(self.sites, 5)
        parts = [f"{'the site' if len(self.sites) == 1 else 'the sites'} {sites}"] if sites else []
        counts = ((self.servers, "server"), (self.roles, "role"))
        parts += [wording.count(number, noun) for number, noun in counts if number]
        return " and ".join([", ".join(parts[:-1]), parts[-1]] if len(parts) > 1 else parts)


def count_removals(old: model.Document, new: model.Document, difference: diff.Difference) -> Removals:
    """Count what the change from `old` to `new` removes."""
    before = topology.site_by_server(old)
    after = topology.site_by_server(new)
    difference = renames.merge_renames(difference)
    removed_servers = before.keys() - after.keys()
    staying = {name for servers in new.structure.values() for name in servers}
    sites = tuple(
        sorted(site for site, servers in old.structure.items() if not _site_remains(site, servers, new, staying))
    )
    stopped = [change for change in difference.roles if change.action is diff.RoleAction.STOP]
    roles = sum(change.old is not None and change.old.server not in removed_servers for change in stopped)
    empty = sum(not old.structure[site] for site in sites)
    fewer_roles = len(stopped) - difference.count(diff.RoleAction.START)
    return Removals(
        sites,
        len(removed_servers),
        roles,
        len(removed_servers) + roles + empty,
        _is_mass_removal(len(before) - len(after), len(before))
        or _is_mass_removal(
            fewer_roles, difference.unchanged + sum(change.old is not None for change in difference.roles)
        ),
    )


def _site_remains(
    site: names.SiteName,
    servers: Mapping[names.ServerName, object],
    new: model.Document,
    staying: set[names.ServerName],
) -> bool:
    """Return whether a site still exists in the new document. A site still exists if its name is still there, or
    if one of its servers now belongs to a site with another name.
    """
    return site in new.structure or any(server in staying for server in servers)


def _is_mass_removal(removed: int, before: int) -> bool:
    return removed > max(limits.REMOVALS_UNSAID, before // 2)


def check(gone: Removals, allowed: int, *, waived: bool = False) -> None:
    """Raise `RefusedError` if a change removes more than is allowed. `gone` is what the change removes. `allowed`
    is the maximum number of removals, or one of the special values `UNSAID`, `NO_SITE` and `UNGUARDED`.

    `waived` disables the default limits, and is set for a rollback. An explicit number
    always applies.
    """
    uses_default = allowed < 0
    if allowed == UNGUARDED or (uses_default and waived):
        return
    if gone.count <= allowed or (uses_default and not (gone.most or (allowed == NO_SITE and gone.sites))):
        return
    if uses_default:
        reason = f"removing {'most of the system' if gone.most else 'a whole site'} requires a confirmation"
    else:
        reason = f"that is {wording.count(gone.count, 'removal')}, but --allow-removals permits only {allowed}"
    raise errors.RefusedError(
        f"this change removes {gone}; {reason}",
        hint=f"if the removals are intended, add --allow-removals {gone.count}",
    )
