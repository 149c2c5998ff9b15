"""Speeds up the planning of a migration by leaving out the unaffected roles and servers. The cost of planning then
depends on the size of the change, not of the system. The module does no I/O.

If a server is the same in all documents, it is omitted or reduced to its core roles. These parts are always kept:

- programs that refer to other roles
- the roles and servers that those programs refer to
- roles of the types listed in `requirements`

Invariant: the reduction does not change the result. After the omitted parts are restored, a planned step is the
same as if it had been planned on the full documents.
"""

from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from tiercast_core import names
from tiercast_core.document import model, references, topology

_REFERS = (b"{address:", b"{port:", b'"start_after"', b'"standby_on"', b'"standby"')


class _References(msgspec.Struct):
    """The references between roles: which roles contain a reference, and which roles and servers are referenced."""

    by: set[names.RoleName] = msgspec.field(default_factory=set)
    """The roles and templates whose parameters contain a reference."""
    roles: set[str] = msgspec.field(default_factory=set)
    servers: set[str] = msgspec.field(default_factory=set)
    plain: set[int] = msgspec.field(default_factory=set)
    """The identities of the parameter maps that contain no reference. Equal roles share their map."""

    def add(self, name: names.RoleName, params: Mapping[str, Any]) -> None:
        if not params or id(params) in self.plain:
            return
        text = msgspec.json.encode(params)
        if not any(mark in text for mark in _REFERS):
            self.plain.add(id(params))
            return
        self.by.add(name)
        # A template's `restart_when` may have references that only the parameters of its roles declare.
        self.roles.update(map(references.role_of, references.in_text(text.decode())))
        start_after, standby_on = params.get("start_after"), params.get("standby_on")
        self.roles.update(
            one for one in (start_after if isinstance(start_after, list | tuple) else ()) if isinstance(one, str)
        )
        self.servers.update([standby_on] if isinstance(standby_on, str) else ())


class OmittedParts(msgspec.Struct, frozen=True):
    """The unaffected roles and servers that were removed from the documents of a migration to make planning
    faster.
    """

    roles: Mapping[names.RoleName, model.Role] = {}
    lists: Mapping[names.ServerName, tuple[names.RoleName, ...]] = {}
    """The complete list of roles of each server, from before any roles were left out."""
    servers: Mapping[names.ServerName, model.Server] = {}
    """The servers that were removed entirely."""
    places: Mapping[names.ServerName, names.SiteName] = {}
    """The sites of the removed servers."""

    def reduce(self, document: model.Document) -> model.Document:
        """Return the document without the roles and servers that the migration does not affect."""
        if not self.lists:
            return document
        roles = {name: role for name, role in document.roles.items() if name not in self.roles}
        servers = {name: server for name, server in document.servers.items() if name not in self.servers}
        structure = _map_role_lists(document, self._without_omitted_roles, self.servers)
        return msgspec.structs.replace(document, roles=roles, servers=servers, structure=structure)

    def restore(self, document: model.Document) -> model.Document:
        """Add the unaffected roles and servers back to a document, and return the result. This reverses `reduce`."""
        if not self.lists:
            return document
        structure = _map_role_lists(document, self._whole)
        for server, site in self.places.items():
            structure.setdefault(site, {})[server] = self.lists[server]
        return msgspec.structs.replace(
            document,
            roles={**document.roles, **self.roles},
            servers={**document.servers, **self.servers},
            structure=structure,
        )

    def _without_omitted_roles(
        self, server: names.ServerName, placed: tuple[names.RoleName, ...]
    ) -> tuple[names.RoleName, ...]:
        if server not in self.lists:
            return placed
        return tuple(name for name in placed if name not in self.roles)

    def _whole(self, server: names.ServerName, placed: tuple[names.RoleName, ...]) -> tuple[names.RoleName, ...]:
        whole = self.lists.get(server)
        if whole is None:
            return placed
        added = tuple(name for name in placed if name not in whole)
        return tuple(name for name in whole if name in self.roles or name in placed) + added


def _map_role_lists(
    document: model.Document,
    change: Callable[[names.ServerName, tuple[names.RoleName, ...]], tuple[names.RoleName, ...]],
    without: Container[names.ServerName] = (),
) -> dict[names.SiteName, dict[names.ServerName, tuple[names.RoleName, ...]]]:
    return {
        site: {server: change(server, tuple(placed)) for server, placed in servers.items() if server not in without}
        for site, servers in document.structure.items()
    }


def find_omittable_parts(documents: Sequence[model.Document], *, servers_too: bool = False) -> OmittedParts:
    """Find the roles and servers that are the same in all these documents and can be left out during planning.
    Their definitions are taken from the first document.

    If `servers_too` is set, servers without a core role are removed entirely. Set it only if no server is
    offline, because an offline server may try to reconnect through any other server.
    """
    first, *others = documents
    if any((one.templates, one.aliases, one.requirements) != _shared(first) for one in others):
        return OmittedParts()
    needed = frozenset(first.requirements.every_communication_site)
    referenced = _collect_references(documents)
    places = [topology.site_by_server(one) for one in documents]
    roles: dict[names.RoleName, model.Role] = {}
    lists = {}
    omitted_servers = dict[names.ServerName, model.Server]()
    at = dict[names.ServerName, names.SiteName]()
    for site, servers in first.structure.items():
        for server, placed in servers.items():
            same = all(where.get(server) == site for where in places) and all(
                _is_same(first, one, site, server) for one in others
            )
            spare = dict(_omittable_roles(first, placed, needed, referenced)) if same else {}
            if same and servers_too and len(spare) == len(placed) and server not in referenced.servers:
                omitted_servers[server], at[server] = first.servers[server], site
            elif not spare:
                continue
            roles |= spare
            lists[server] = tuple(placed)
    return OmittedParts(roles, lists, omitted_servers, at)


def _collect_references(documents: Sequence[model.Document]) -> _References:
    first, *others = documents
    referenced = _References()
    for name, template in first.templates.items():
        referenced.add(names.RoleName(name), template.params)
    for name, role in first.roles.items():
        referenced.add(name, role.params)
    for other in others:
        for name in model.changed_names(first.roles, other.roles) & other.roles.keys():
            referenced.add(name, other.roles[name].params)
    return referenced


def _shared(document: model.Document) -> tuple[object, ...]:
    return document.templates, document.aliases, document.requirements


def _is_same(first: model.Document, other: model.Document, site: names.SiteName, server: names.ServerName) -> bool:
    """Return whether this server and its roles are the same in both documents."""
    placed = first.structure[site][server]
    return (
        other.structure[site][server] == placed
        and other.servers.get(server) == first.servers.get(server)
        and all(other.roles.get(name) == first.roles.get(name) for name in placed)
    )


def _omittable_roles(
    document: model.Document,
    placed: Sequence[names.RoleName],
    needed: frozenset[str],
    referenced: _References,
) -> Iterator[tuple[names.RoleName, model.Role]]:
    """Yield the roles in `placed` that no document-wide rule depends on. The migration planner leaves these roles
    out to save time.
    """
    for name in placed:
        role = document.roles.get(name)
        template = None if role is None else document.templates.get(role.like or "")
        kind = (role and role.type) or (template and template.type)
        if role is None or kind is None or kind in model.CORE_TYPES or kind in needed or role.id is not None:
            continue
        if name not in referenced.roles and referenced.by.isdisjoint((name, role.like or name)):
            yield name, role
