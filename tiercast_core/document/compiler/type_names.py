"""Replaces the type names `coordinator`, `relay` and `web` with the core types that the servers know.

A plug-in may already have one of these names, and then keeps it.
"""

from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from tiercast_core import names
from tiercast_core import role as role_api
from tiercast_core.document import core_params, model
from tiercast_core.document.compiler import running, source

CORE_TYPES: Mapping[str, names.RoleTypeName] = {
    "coordinator": core_params.MIC,
    "relay": core_params.IC,
    "web": core_params.WS,
}
_PARAMS = {"coordinator": core_params.MicParams, "relay": core_params.IcParams, "web": core_params.WsParams}


def resolve(
    document: source.SourceDocument, catalogue: role_api.Catalogue, system: running.RunningSystemLookup
) -> source.SourceDocument:
    """Return the document with the core types in place of their other names."""
    users = [item for item in _typed_entries(document) if item.type in CORE_TYPES]
    required = document.requirements.every_communication_site
    words = ({item.type for item in users} | set(required)).intersection(CORE_TYPES).difference(catalogue)
    if document.general is not msgspec.UNSET:  # the document may be older than the names, and mean a plug-in
        words -= {i.type for i in users if i.params.keys() - set(_PARAMS[str(i.type)].__struct_fields__)}
    if words:
        words -= set(system.type_of.values())
    if not words:
        return document
    types = {str(word): CORE_TYPES[str(word)] for word in words}
    return msgspec.structs.replace(
        document,
        templates={name: _rename_type(template, types) for name, template in document.templates.items()},
        roles={name: _rename_type(role, types) for name, role in document.roles.items()},
        sites={name: _rename_types_in_site(site, types) for name, site in document.sites.items()},
        site_templates={name: _rename_types_in_site(site, types) for name, site in document.site_templates.items()},
        requirements=model.Requirements(tuple(types.get(kind, kind) for kind in required)),
    )


def _typed_entries(document: source.SourceDocument) -> Iterator[model.Template | source.SourceRole]:
    yield from document.templates.values()
    yield from document.roles.values()
    for site in (*document.site_templates.values(), *document.sites.values()):
        yield from (role for role in site.roles.values() if role is not None)


def _rename_type[Typed: (source.SourceTemplate, source.SourceRole)](item: Typed, types: Mapping[Any, str]) -> Typed:
    return msgspec.structs.replace(item, type=types[item.type]) if item.type in types else item


def _rename_types_in_site[Site: source.SiteTemplate](site: Site, types: Mapping[str, str]) -> Site:
    roles = {key: role and _rename_type(role, types) for key, role in site.roles.items()}
    return msgspec.structs.replace(site, roles=roles)
