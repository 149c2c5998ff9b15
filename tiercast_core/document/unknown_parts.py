"""Tracks which parts of a document are uncertain because of an error. Validation skips follow-up errors in those
parts, so one mistake produces only one error.

For example, suppose that the name of a site relay is misspelt in `structure`. Validation reports the unknown name,
but does not also report that the site has no relay. If every value was read and every reference resolves, no part
is uncertain.
"""

import itertools
from collections.abc import Iterator, Mapping, Sequence

import msgspec

from tiercast.api import findings
from tiercast.common import limits
from tiercast_core import names, role
from tiercast_core.document import expansion, model

_OF_ROLES = ("structure", "roles", "templates", "sites")
_KINDS = frozenset(("type", "like", "enabled"))
"""The fields of a role that determine its type and whether it is enabled."""


class UnknownParts(msgspec.Struct, frozen=True):
    """The parts of one document whose content is unknown because of an earlier error."""

    lost: tuple[findings.Path, ...]
    """The paths at which part of the text could not be read into the document."""
    sites: frozenset[str]
    """The sites whose list of roles is uncertain because of an error."""
    misnamed: frozenset[str]
    """The sections, such as `roles`, that lack a name which `structure` refers to."""
    misspelt: Mapping[names.RoleTypeName, Sequence[expansion.PlacedRole]]
    """For each core role type, the roles whose unknown type is probably a misspelling of that core type."""

    def has_unknown_names(self, section: str) -> bool:
        """Return whether a whole section, such as `roles`, could not be read. If so, references to names in that
        section must not be reported as undefined.
        """
        return (section,) in self.lost

    def has_unknown_field(self, section: str, field: str) -> bool:
        """Return whether an earlier error makes `field` uncertain in at least one entry of a section, such as
        `domains` in `sites`.
        """
        return any(path[0] == section and (len(path) < 3 or path[2] == field) for path in self.lost if path)


def find(expanded: expansion.Expanded, catalogue: role.Catalogue, lost: Sequence[findings.Path]) -> UnknownParts:
    """Determine which parts of a document are uncertain because of earlier errors. `lost` holds the paths that
    could not be read.
    """
    document = expanded.document
    unresolved = {site for site, servers in document.structure.items() if _lists_undefined_roles(document, servers)}
    placed = set(itertools.chain.from_iterable(document.structure.values()))
    misnamed = {"roles"} if unresolved else set[str]()
    misnamed |= {"servers"} if placed - document.servers.keys() else set()
    misnamed |= {"sites"} if document.structure.keys() - document.sites.keys() else set()
    if "sites" in misnamed or any((section,) in lost for section in _OF_ROLES):
        sites = frozenset[str]((*document.sites, *document.structure))
    else:
        sites = frozenset[str](
            (*unresolved, *_sites_with_untyped_roles(expanded), *_sites_with_unreadable_parts(expanded, lost))
        )
    return UnknownParts(tuple(lost), sites, frozenset(misnamed), _roles_with_misspelt_type(expanded, catalogue))


def _roles_with_misspelt_type(
    expanded: expansion.Expanded, catalogue: role.Catalogue
) -> Mapping[names.RoleTypeName, Sequence[expansion.PlacedRole]]:
    result: dict[names.RoleTypeName, list[expansion.PlacedRole]] = {}
    unknown = sorted(kind for kind in expanded.by_type if kind and kind not in catalogue)
    for kind in unknown[: limits.FINDINGS]:
        core_type = findings.nearest(kind, model.CORE_TYPES)
        if core_type:
            result.setdefault(names.RoleTypeName(core_type), []).extend(expanded.by_type[kind])
    return result


def _lists_undefined_roles(
    document: model.Document, servers: Mapping[names.ServerName, Sequence[names.RoleName]]
) -> bool:
    return not all(map(document.roles.__contains__, itertools.chain.from_iterable(servers.values())))


def _sites_with_untyped_roles(expanded: expansion.Expanded) -> Iterator[str]:
    """Yield the sites whose set of role types is uncertain, because one of their roles has no type."""
    return (placed.site for placed in expanded.by_type.get(names.RoleTypeName(""), ()) if placed.site is not None)


def _sites_with_unreadable_parts(expanded: expansion.Expanded, lost: Sequence[findings.Path]) -> Iterator[str]:
    for path in lost:
        section, name, field = (*map(str, path), "", "", "")[:3]
        if section == "structure":
            yield name
        elif field and field not in _KINDS:
            continue
        elif section == "roles" and name in expanded.roles:
            yield expanded.roles[names.RoleName(name)].site or ""
        elif section == "templates":
            like = (placed for placed in expanded.roles.values() if expanded.document.roles[placed.name].like == name)
            yield from (placed.site or "" for placed in like)
