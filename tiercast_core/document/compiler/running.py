"""Gives the compiler the facts about the running system on which the defaults of a source document depend.

A document that writes everything out depends only on the renames of its sites.
"""

import functools
from collections.abc import Mapping, Sequence

import msgspec

from tiercast_core import names
from tiercast_core.document import expansion, model
from tiercast_core.document.compiler import source, upgrade

_NOTHING = model.Document(schema=model.SCHEMA, general=model.General(master_domain=""))


class RunningSystem(msgspec.Struct, frozen=True):
    """The system for which a document is compiled. The default stands for no system."""

    body: bytes = b""
    """The canonical form of the flat document that the system runs, or to which it is migrating."""
    absent: frozenset[str] = frozenset()
    """The servers of that document that have not joined or have been revoked."""


NONE = RunningSystem()


class CoreRole(msgspec.Struct, frozen=True):
    """An enabled core role of the running system."""

    name: str
    site: str
    server: str
    definition: source.SourceRole
    """A definition that compiles to the same role, and needs no template or alias."""


class RunningSystemLookup:
    """Answers questions about the running system. The document is decoded for the first question."""

    def __init__(self, running: RunningSystem) -> None:
        self._body = running.body
        self.absent = running.absent
        self.is_consulted = False

    @functools.cached_property
    def document(self) -> model.Document:
        self.is_consulted = True
        return self.untracked_document

    @functools.cached_property
    def untracked_document(self) -> model.Document:
        """The same document, for looking up renames. The caller must set `is_consulted` if it finds one."""
        return model.decode_by_parts(self._body) if self._body else _NOTHING

    @functools.cached_property
    def master(self) -> str | None:
        """The name of the master site, or None if there is no system."""
        return next((name for name, site in self.document.sites.items() if site.type != "communication"), None)

    @functools.cached_property
    def site_of(self) -> Mapping[str, str]:
        """The site of each placed server."""
        return {server: site for site, servers in self.document.structure.items() for server in servers}

    @functools.cached_property
    def server_of(self) -> Mapping[str, str]:
        """The server of each placed role."""
        sites = self.document.structure.values()
        return {role: server for servers in sites for server, roles in servers.items() for role in roles}

    @functools.cached_property
    def type_of(self) -> Mapping[names.RoleName, str]:
        """The type of each role."""
        templates = {name: template.type for name, template in self.document.templates.items()}
        return {name: role.type or templates.get(role.like or "") or "" for name, role in self.document.roles.items()}

    def core_roles(self, site: str | None, kind: str) -> Sequence[CoreRole]:
        """Return the roles of a core type on a site, sorted by name."""
        return self._core_roles.get((site or "", kind), ())

    @functools.cached_property
    def _core_roles(self) -> Mapping[tuple[str, str], list[CoreRole]]:
        document = self.document
        roles = {name: document.roles[name] for name, kind in self.type_of.items() if kind in model.CORE_TYPES}
        expanded = expansion.expand(msgspec.structs.replace(document, roles=roles), referring=False)
        running = {name: placed for name, placed in sorted(expanded.roles.items()) if placed.running}
        alone = {name: _role_with_template_merged(document, placed) for name, placed in running.items()}
        definitions = upgrade.to_source(msgspec.structs.replace(_NOTHING, roles=alone)).roles
        result: dict[tuple[str, str], list[CoreRole]] = {}
        for name, placed in running.items():
            role = CoreRole(name, placed.site or "", placed.server or "", definitions[name])
            result.setdefault((role.site, placed.type), []).append(role)
        return result


def _role_with_template_merged(document: model.Document, placed: expansion.PlacedRole) -> model.Role:
    role = document.roles[placed.name]
    template = document.templates.get(role.like or "")
    return model.Role(
        type=placed.type,
        interface=role.interface or (template.interface if template else None),
        order=placed.order,
        group=placed.group,
        id=placed.id,
        separate=placed.separate or None,
        node=placed.node,
        params=placed.params,
    )
