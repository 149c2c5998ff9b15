"""Resolves references to programs with standbys: `{address:redis1}` is the address of the active instance.

A standby set is an active instance together with its standbys. The instances of one set refer to each other by
their own addresses. A server may run another revision than the servers of the set, so a reference also follows a set
or an instance that the server's own revision does not define. If the active instance is unknown, a reference keeps its
value from the document. The module is pure.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence

import msgspec

from tiercast_core import names
from tiercast_core.document import expansion, model, public_addresses, references, standby


class ActiveInstance(standby.Instance, frozen=True):
    """The active instance of a set, with the facts that a server's own revision may lack."""

    address: str = ""
    roles: tuple[names.RoleName, ...] = ()
    """The identities of the roles that belong to the set."""


Active = Mapping[str, standby.Instance]
"""The active instance of each standby set. Sets and roles are given by their identities."""
NOT_KNOWN: Active = frozendict()


def referenced_sets(expanded: expansion.Expanded, placed: expansion.PlacedRole) -> frozenset[str]:
    """Return the identities of the standby sets that a program refers to with `{address:ROLE}` or `{port:ROLE}`. These
    references resolve to the set's active instance.
    """
    return frozenset(
        standby.identity_of(one) for _reference, one in _referenced_programs(expanded, placed) if one.lease
    )


def referenced_identities(expanded: expansion.Expanded, placed: expansion.PlacedRole) -> frozenset[str]:
    """Return the identities of the sets and of the programs that a program refers to. Any program may belong to a set
    in another revision.
    """
    programs = {one.identity for _reference, one in _referenced_programs(expanded, placed)}
    return referenced_sets(expanded, placed) | programs


def by_server(expanded: expansion.Expanded) -> Mapping[names.ServerName, frozenset[str]]:
    """Return the `referenced_identities` of the programs of each server. Servers without any are omitted."""
    result: dict[names.ServerName, frozenset[str]] = {}
    for placed in (*expansion.programs(expanded), *expanded.seconds):
        if placed.references and (found := referenced_identities(expanded, placed)):
            assert placed.server is not None
            result[placed.server] = result.get(placed.server, frozenset()) | found
    return result


def resolve(expanded: expansion.Expanded, placed: expansion.PlacedRole, active: Active) -> expansion.PlacedRole:
    """Return the role with its references resolved to the instances that are active now."""
    values = dict(placed.references)
    for reference, target in _referenced_programs(expanded, placed) if active else ():
        holder = active.get(standby.identity_of(target)) if target.lease else None
        holder = holder or next((one for one in _active_instances(active) if target.identity in one.roles), None)
        if holder is not None and not (isinstance(holder, ActiveInstance) and placed.identity in holder.roles):
            values[reference] = _resolve_reference(expanded, holder, reference, (placed, target)) or values[reference]
    return placed if values == placed.references else msgspec.structs.replace(placed, references=values)


def standby_instances(expanded: expansion.Expanded, placed: expansion.PlacedRole) -> Sequence[expansion.PlacedRole]:
    """Return the instances of a role's standby set, or nothing if the role belongs to no set."""
    return _instances_by_set(expanded.document).get(standby.name_of(placed), ()) if placed.lease else ()


@model.cached_on_argument
def _instances_by_set(document: model.Document) -> Mapping[str, Sequence[expansion.PlacedRole]]:
    expanded, result = expansion.expand(document), dict[str, list[expansion.PlacedRole]]()
    for placed in (*expanded.by_type.get(references.PROCESS, ()), *expanded.seconds):
        if placed.lease:
            result.setdefault(standby.name_of(placed), []).append(placed)
    return result


def changes_after_failover(
    old: expansion.Expanded, new: expansion.Expanded, role: names.RoleName
) -> dict[str, tuple[str, str]]:
    """Return the old and the new value of each reference of a role that changes only if another instance than the
    named one is active. Any instance may be active when the change starts, so the change affects the role.
    """
    before, after, result = old.roles.get(role), new.roles.get(role), dict[str, tuple[str, str]]()
    if before is None or after is None:
        return result
    for reference, target in _referenced_programs(old, before):
        is_unchanged = before.references[reference] == after.references.get(reference)
        for instance in map(_instance, standby_instances(old, target) if is_unchanged else ()):
            if standby.role_of(new, instance) is not None:
                was = _resolve_reference(old, instance, reference, (before, target))
                becomes = _resolve_reference(new, instance, reference, (after, target))
                if was and becomes and was != becomes:
                    result[reference] = was, becomes
    return result


def clients_of_changed_instances(
    old: expansion.Expanded, new: expansion.Expanded, servers: Iterable[names.ServerName]
) -> Iterator[expansion.PlacedRole]:
    """Yield the programs that refer to a set whose instance on one of `servers` gets another address or port."""
    sets = {
        standby.identity_of(placed)
        for server in servers
        for placed in old.by_server.get(server, ())
        if placed.lease
        and (after := standby.role_of(new, _instance(placed))) is not None
        and _endpoint(old, placed) != _endpoint(new, after)
    }
    programs = expansion.programs(old) if sets else ()
    return (one for one in programs if one.references and not sets.isdisjoint(referenced_sets(old, one)))


def _instance(placed: expansion.PlacedRole) -> standby.Instance:
    return standby.Instance(placed.server or names.ServerName(""), placed.identity)


def _endpoint(expanded: expansion.Expanded, placed: expansion.PlacedRole) -> tuple[object, ...]:
    return placed.address, _public_host(expanded, placed), references.port(placed.type, placed.params)


def addresses(active: Active) -> dict[str, str]:
    """Return the value of `{address:ROLE}` for each role of a set, without the help of a document."""
    return {f"address:{role}": one.address for one in _active_instances(active) for role in one.roles if one.address}


def _active_instances(active: Active) -> Iterator[ActiveInstance]:
    return (one for one in active.values() if isinstance(one, ActiveInstance))


def _referenced_programs(
    expanded: expansion.Expanded, placed: expansion.PlacedRole
) -> Iterator[tuple[str, expansion.PlacedRole]]:
    """Yield each reference from the role `placed` to a program, together with that program. References within the
    role's own standby set are skipped.
    """
    for reference in placed.references:
        target = expanded.roles[references.role_of(reference)]
        if target.type == references.PROCESS and not (placed.lease and target.contest == placed.contest):
            yield reference, target


def _resolve_reference(
    expanded: expansion.Expanded,
    holder: standby.Instance,
    reference: str,
    roles: tuple[expansion.PlacedRole, expansion.PlacedRole],
) -> str:
    """Return the value of a reference for the instance `holder`, or an empty string if it is not known. `roles` holds
    the referring role and the role that the reference names.
    """
    origin, target = roles
    is_address = reference.startswith("address:")
    if (instance := standby.role_of(expanded, holder)) is None:
        is_direct = origin.site == target.site or _public_host(expanded, target) is None
        return holder.address if isinstance(holder, ActiveInstance) and is_address and is_direct else ""
    if not is_address:
        return str(references.port(instance.type, instance.params) or "")
    if not instance.lease:
        return expansion.endpoint(expanded.document, instance, origin.site)[0]
    is_remote = origin.site not in {None, instance.site}
    return (_public_host(expanded, instance) if is_remote else None) or instance.address


def _public_host(expanded: expansion.Expanded, placed: expansion.PlacedRole) -> str | None:
    public = public_addresses.of_server(expanded.document.servers.get(placed.server or names.ServerName("")))
    return public.host if public else None
