"""Replaces each role that has a `count` with its numbered copies, after the role has been placed."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

import msgspec

from tiercast.api import findings
from tiercast.common import limits
from tiercast_core.document.compiler import layout, source

_Copies = Mapping[layout.Role, Sequence[layout.Role]]


def copy_name(name: str, index: int) -> str:
    """Return the full or the short name of a copy."""
    return f"{name}-{index}"


def name_without_index(role: layout.Role) -> str:
    """Return the name that a role would have without `count`."""
    return role.name.rpartition("-")[0] if role.index else role.name


def expand(
    document: source.SourceDocument,
    generated: layout.Layout,
    collector: findings.Findings,
    evaluate: Callable[[layout.Role], int],
) -> source.SourceDocument:
    """Put the copies into `generated`, and return the document with their names in its `structure`. `evaluate` returns
    the number for a role whose `count` is a variable. Raises `LimitError` if there are too many roles.
    """
    copies, total = dict[layout.Role, Sequence[layout.Role]](), len(generated.roles)
    for role in generated.roles.values():
        if (written := role.definition.field("count")) is not None:
            count = written if isinstance(written, int) else evaluate(role)
            generated.omitted.extend(() if count else (role,))
            total += count - 1
            layout.check_count("roles", total, limits.ROLES, role.definition.path("count"))
            copies[role] = [
                msgspec.structs.replace(role, name=copy_name(role.name, index), index=index, copies=count)
                for index in range(1, count + 1)
            ]
    for definition in dict.fromkeys(role.definition for role in generated.omitted):
        # The static rules never see the role, and another application could define the missing template.
        if (like := definition.field("like")) is not None and like not in document.templates:
            hint = collector.suggest(like, document.templates, "define the template under `templates`")
            collector.error("S08", definition.path("like"), f"there is no template named {like!r}", hint)
    if not copies:
        return document
    _replace(generated.roles, copies, collector)
    for site in generated.sites.values():
        _replace(site.roles, copies, collector)
    for server in generated.servers.values():
        _replace(server.selected, copies, collector)
        server.roles = [copy for role in server.roles for copy in copies.get(role, (role,))]
    by_name = {role.name: numbers for role, numbers in copies.items()}
    structure = {
        site: {server: tuple(_expand_copy_names(listed, by_name)) for server, listed in servers.items()}
        for site, servers in document.structure.items()
    }
    return msgspec.structs.replace(document, structure=structure)


def _replace(roles: dict[str, layout.Role], copies: _Copies, collector: findings.Findings) -> None:
    counted = {key: roles.pop(key) for key in list(roles) if roles[key] in copies}
    for key, role in counted.items():
        for copy in copies[role]:
            if (other := roles.setdefault(copy_name(key, copy.index), copy)) is not copy:
                used_by = findings.format_path(other.definition.layers[0][0])
                message = f"the copy {copy_name(role.definition.key, copy.index)} has the same name as {used_by}"
                collector.error("S03", role.definition.path("count"), message, "rename one of the two roles")


def _expand_copy_names(listed: Iterable[str], copies: Mapping[str, Sequence[layout.Role]]) -> Iterator[str]:
    for name in listed:
        yield from (copy.name for copy in copies[name]) if name in copies else (name,)
