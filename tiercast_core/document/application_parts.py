"""Compares and combines flat documents application by application. The module is pure.

An application's part of a document consists of its entry in `applications`, its templates, its roles and their
placements. Everything else is shared.
"""

from collections.abc import Callable, Collection, Mapping, Sequence

import msgspec

from tiercast_core import names
from tiercast_core.document import applications, model, second_schema

_Listed = tuple[names.RoleName, ...]
_DIVIDED = ("applications", "templates", "roles", "structure")
_SHARED = tuple(name for name in model.Document.__struct_fields__ if name not in {"schema", *_DIVIDED})
_OWNERS: Mapping[str, Callable[..., str]] = {
    "applications": lambda _document, name: name,
    "templates": applications.of_template,
    "roles": applications.of_role,
}


def merge_applications(
    base: model.Document, other: model.Document, wanted: Collection[str], *, with_shared: bool = False
) -> model.Document:
    """Return `base` with the parts of the `wanted` applications from `other`. With `with_shared`, the shared sections
    come from `other` too. A role is left out if its server is not placed in the result. The result may be invalid.
    """
    frame = other if with_shared else base
    if frame is base and not wanted:
        return base
    sections = {
        section: _merge_section(base, other, section, frozenset(wanted)) for section in ("applications", "templates")
    }
    taken = {name for name in other.roles if applications.of_role(other, name) in wanted}
    kept = {name for name in base.roles if applications.of_role(base, name) not in wanted} - taken
    old, new = _by_server(base), _by_server(other)
    placed = _by_server(frame)
    for roles, lists in ((kept, old), (taken, new)):
        roles.difference_update(*(lists[server] for server in lists.keys() - placed.keys()))
    structure = {
        site: {one: _merge_role_lists(old.get(one, ()), new.get(one, ()), kept, taken) for one in servers}
        for site, servers in frame.structure.items()
    }
    document = msgspec.structs.replace(
        frame,
        **sections,
        roles=_merge_entries(base.roles, other.roles, kept, taken),
        structure=_reuse_equal_entries(structure, base.structure, other.structure),
    )
    for one in (base, other):
        if all(getattr(document, name) is getattr(one, name) for name in (*_DIVIDED, *_SHARED)):
            return one
    is_second = model.SOURCE_SCHEMA in {base.schema, other.schema} and any(
        second_schema.paths_requiring_schema_2(document)
    )
    return msgspec.structs.replace(document, schema=model.SOURCE_SCHEMA if is_second else model.SCHEMA)


def changed_applications(one: model.Document, other: model.Document) -> frozenset[str]:
    """Return the applications whose parts differ. A role or template that changes its application counts for both."""
    result = {
        owner(document, name)
        for section, owner in _OWNERS.items()
        for name in model.changed_names(getattr(one, section), getattr(other, section))
        for document in (one, other)
        if name in getattr(document, section)
    }
    if one.applications != other.applications:
        for name in one.templates.keys() & other.templates.keys():
            owners = {applications.of_template(one, name), applications.of_template(other, name)}
            result |= owners if len(owners) > 1 else set()
    for site in model.changed_names(one.structure, other.structure):
        old, new = one.structure.get(site, {}), other.structure.get(site, {})
        for server in model.changed_names(old, new):
            result |= model.changed_names(
                _roles_by_application(one, old.get(server, ())),
                _roles_by_application(other, new.get(server, ())),
            )
    return frozenset(result)


def shared_parts_differ(one: model.Document, other: model.Document) -> bool:
    """Return whether anything differs that belongs to no application. That includes the site of each server, and the
    order in which a server lists the roles of different applications.
    """
    if any(getattr(one, name) != getattr(other, name) for name in _SHARED):
        return True
    for site in model.changed_names(one.structure, other.structure):
        old, new = one.structure.get(site), other.structure.get(site)
        if old is None or new is None or old.keys() != new.keys():
            return True
        if any(
            _roles_by_application(one, old[name]) == _roles_by_application(other, new[name])
            for name in model.changed_names(old, new)
        ):
            return True
    return False


def _roles_by_application(document: model.Document, roles: _Listed) -> Mapping[str, Sequence[names.RoleName]]:
    result: dict[str, list[names.RoleName]] = {}
    for name in roles:
        result.setdefault(applications.of_role(document, name), []).append(name)
    return result


def _by_server(document: model.Document) -> Mapping[names.ServerName, _Listed]:
    return {server: roles for servers in document.structure.values() for server, roles in servers.items()}


def _merge_section(
    base: model.Document, other: model.Document, section: str, wanted: frozenset[str]
) -> Mapping[str, object]:
    old, new, owner = getattr(base, section), getattr(other, section), _OWNERS[section]
    taken = {name for name in new if owner(other, name) in wanted}
    return _merge_entries(old, new, {name for name in old if owner(base, name) not in wanted} - taken, taken)


def _merge_entries[Name: str, Entry](
    old: Mapping[Name, Entry], new: Mapping[Name, Entry], kept: set[Name], taken: set[Name]
) -> Mapping[Name, Entry]:
    result = {name: (new if name in taken else old)[name] for name in sorted(kept | taken)}
    return next((one for one in (old, new) if not model.replaced_names(one, result)), result)


def _reuse_equal_entries[Name: str, Entry](
    result: Mapping[Name, Entry], *others: Mapping[Name, Entry]
) -> Mapping[Name, Entry]:
    """Return a map that equals `result`, and that is one of `others` or at least shares the equal entries with them."""
    for other in others:
        if other == result:
            return other
    return {
        name: next((other[name] for other in others if other.get(name) == entry), entry)
        for name, entry in result.items()
    }


def _merge_role_lists(old: _Listed, new: _Listed, kept: set[names.RoleName], taken: set[names.RoleName]) -> _Listed:
    """Merge two lists of a server's roles, so that the roles from each list stay in their order."""
    staying, coming = [name for name in old if name in kept], [name for name in new if name in taken]
    if old == new and len(staying) + len(coming) == len(old):
        return old
    result: list[names.RoleName] = []
    while staying and coming:
        result.append((staying if _precedes(staying[0], coming[0], old, new) else coming).pop(0))
    return (*result, *staying, *coming)


def _precedes(first: names.RoleName, second: names.RoleName, *lists: _Listed) -> bool:
    """Order two roles as a list that has both does, and otherwise by name, as the compiler does."""
    for listed in lists:
        if first in listed and second in listed:
            return listed.index(first) < listed.index(second)
    return first < second
