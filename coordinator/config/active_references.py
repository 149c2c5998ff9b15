"""Resolves references to programs with standbys: `{address:redis1}` is the address of the active instance.

A standby set is an active instance together with its standbys. The instances of one set refer to each other by
their own addresses. If the active instance is unknown or is not in the document, a reference keeps its value from
the document. The module is pure.
"""

import types
from collections.abc import Iterator, Mapping

import msgspec

from coordinator import names
from coordinator.config import expansion, public_addresses, references, standby

Active = Mapping[str, standby.Instance]
"""The active instance of each standby set, by the name of the set."""
NOT_KNOWN: Active = types.MappingProxyType({})


def followed(expanded: expansion.Expanded, placed: expansion.PlacedRole) -> frozenset[str]:
    """Return the names of the standby sets that a program refers to with `{address:ROLE}` or `{port:ROLE}`. These
    references resolve to the set's active instance.
    """
    return frozenset(name for _reference, name in _to_sets(expanded, placed))


def by_server(expanded: expansion.Expanded) -> Mapping[names.ServerName, frozenset[str]]:
    """Return the standby sets that the programs of each server refer to. Servers without such programs are
    omitted.
    """
    result: dict[names.ServerName, frozenset[str]] = {}
    for placed in (*expansion.programs(expanded), *expanded.seconds):
        if placed.references and (sets := followed(expanded, placed)):
            assert placed.server is not None
            result[placed.server] = result.get(placed.server, frozenset()) | sets
    return result


def following(
    expanded: expansion.Expanded, placed: expansion.PlacedRole, active: Active
) -> expansion.PlacedRole:
    """Return the role with its references resolved to the instances that are active now."""
    values = dict(placed.references)
    contests = standby.contests(expanded) if active and values else {}
    for reference, name in _to_sets(expanded, placed):
        contest, instance = contests.get(name), active.get(name)
        if contest is not None and instance in contest.instances:
            assert instance is not None
            values[reference] = (
                _value(expanded, contest, instance, reference, placed.site) or values[reference]
            )
    return placed if values == placed.references else msgspec.structs.replace(placed, references=values)


def _to_sets(expanded: expansion.Expanded, placed: expansion.PlacedRole) -> Iterator[tuple[str, str]]:
    """Yield each reference from the role `placed` to a role in a standby set, together with the name of that set.
    References within the role's own standby set are skipped.
    """
    own = standby.name_of(placed) if placed.lease else ""
    for reference in placed.references:
        target = expanded.roles[references.role_of(reference)]
        if target.lease and standby.name_of(target) != own:
            yield reference, standby.name_of(target)


def _value(
    expanded: expansion.Expanded,
    contest: standby.Contest,
    instance: standby.Instance,
    reference: str,
    origin: names.SiteName | None,
) -> str:
    if reference.startswith("address:"):
        public = public_addresses.of(expanded.document.servers.get(instance.server))
        is_remote = origin is not None and instance.server not in expanded.document.structure.get(origin, {})
        return public.host if public and is_remote else contest.addresses[instance]
    role = expanded.roles[instance.role]
    return str(references.port(role.type, role.params) or "")
