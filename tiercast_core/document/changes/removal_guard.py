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

from tiercast import errors
from tiercast.common import limits, wording
from tiercast_core import names, role
from tiercast_core.document import document_pair, expansion, model, topology
from tiercast_core.document.changes import diff, renames

UNSAID = -1
"""The default limit on removals, with which a change is rejected if it has a `Removals.hazard`."""
NO_SITE = -2
"""The same limit as the command line sends it, also that of 0.13.0."""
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
    """Whether the change removes more than half of several programs, or most of a large system."""
    stateful: int = 0
    """The number of stateful roles that are removed, not counting Tiercast's own."""

    @property
    def hazard(self) -> str:
        """What makes the removals need a confirmation, or an empty string if they need none."""
        hazards = {"most of the system": self.most, "a whole site": self.sites, "a stateful role": self.stateful}
        return next((text for text, applies in hazards.items() if applies), "")

    def __str__(self) -> str:
        """Return a phrase such as `the site north, 5 servers and 2 roles`."""
        sites = wording.listing(self.sites, 5)
        parts = [f"{'the site' if len(self.sites) == 1 else 'the sites'} {sites}"] if sites else []
        counts = ((self.servers, "server"), (self.roles, "role"))
        parts += [wording.count(number, noun) for number, noun in counts if number]
        return " and ".join([", ".join(parts[:-1]), parts[-1]] if len(parts) > 1 else parts)


def count_removals(
    old: model.Document, new: model.Document, difference: diff.Difference, catalogue: role.Catalogue
) -> Removals:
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
    programs, remaining = (_programs(one) if stopped else {} for one in (old, new))
    removed = [programs[change.role] for change in stopped if change.role in programs and change.role not in remaining]
    running = sum(one.enabled for one in programs.values())
    added = sum(change.action is diff.RoleAction.START and change.role in remaining for change in difference.roles)
    return Removals(
        sites,
        len(removed_servers),
        roles,
        len(removed_servers) + roles + empty,
        (running > 1 and 2 * (len(removed) - added) > running)
        or _is_mass_removal(len(before) - len(after), len(before))
        or _is_mass_removal(
            fewer_roles, difference.unchanged + sum(change.old is not None for change in difference.roles)
        ),
        sum(document_pair.is_stateful(catalogue, one) for one in removed),
    )


def _programs(document: model.Document) -> dict[names.RoleName, expansion.PlacedRole]:
    """Return the placed roles that are not Tiercast's own. They include the disabled ones, because no truncated file
    says `enabled: false`.
    """
    roles = expansion.expand(document).roles
    return {name: one for name, one in roles.items() if one.server and one.type not in model.CORE_TYPES}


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
    if gone.count <= allowed or (uses_default and not gone.hazard):
        return
    if uses_default:
        reason = f"removing {gone.hazard} requires a confirmation"
    else:
        reason = f"that is {wording.count(gone.count, 'removal')}, but --allow-removals permits only {allowed}"
    raise errors.RefusedError(
        f"this change removes {gone}; {reason}",
        hint=f"if the removals are intended, add --allow-removals {gone.count}",
    )
