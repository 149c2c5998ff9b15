"""Finds what clients lose with one server although the coordinators are redundant, and adds the missing core roles.

Clients need a coordinator, a web role and, if they use the etcd API, its port on whichever coordinator is active. They
need neither the domain centre nor a relay. The module is pure.
"""

import itertools
from collections.abc import Collection, Iterator, Mapping
from typing import Any

import msgspec

from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import admin_access, core_params, document_pair, expansion, model, topology
from tiercast_core.formats import yaml_output

_WORDS = {core_params.MIC: "coordinator", core_params.WS: "web"}
_ETCD = ("etcd_port", "etcd_certificates", "etcd_plain_port")
_CORE = (core_params.MIC, core_params.WS, core_params.DC)
_COPIED = {core_params.MIC: ("port", *_ETCD), core_params.WS: ("port",)}
"""The parameters that a new role takes from the first role of its type. A certificate is a file on one server."""
_Plain = Mapping[str, Any]


def find_gaps(expanded: expansion.Expanded) -> list[str]:
    """Describe each thing that clients need and that is less redundant than the coordinators."""
    coordinators = topology.roles_of_type(expanded, core_params.MIC)
    if len(coordinators) <= 1:
        return []
    gaps = []
    if server := _only_web_server(expanded):
        gaps.append(f"{server} has the only web role, so no client can connect without {server}")
    lacking = [one.name for one in coordinators if not one.params.get("etcd_port")]
    if 0 < len(lacking) < len(coordinators):
        gaps.append(f"the etcd API stops if a coordinator without `etcd_port` takes over: {wording.listing(lacking)}")
    return gaps


def _only_web_server(expanded: expansion.Expanded) -> names.ServerName | None:
    servers = {endpoint.server for endpoint in admin_access.endpoints(expanded)}
    return servers.pop() if len(servers) == 1 else None


def without_gaps(expanded: expansion.Expanded) -> model.Document:
    """Return the document with the roles and parameters that `find_gaps` misses."""
    document, coordinators = expanded.document, topology.roles_of_type(expanded, core_params.MIC)
    if serving := next((one for one in coordinators if one.params.get("etcd_port")), None):
        etcd = {key: serving.params[key] for key in _ETCD if key in serving.params}
        roles = {
            one.name: msgspec.structs.replace(role := document.roles[one.name], params={**role.params, **etcd})
            for one in coordinators
            if not one.params.get("etcd_port")
        }
        document = msgspec.structs.replace(document, roles={**document.roles, **roles})
    return with_coordinators(document, {}) if _only_web_server(expanded) else document


def with_coordinators(document: model.Document, addresses: Mapping[names.ServerName, str]) -> model.Document:
    """Return the document with a coordinator on each of these servers, and a web role beside every coordinator.

    A server that the document lacks is added to the master site. The others must be on that site.
    """
    expanded = expansion.expand(document)
    site = document_pair.master_site(expanded)
    assert site is not None
    servers = {name: model.Server(interfaces={"lan": address}) for name, address in addresses.items()}
    roles, placed = dict(document.roles), dict(document.structure[site])
    hosts = [*(one.server for one in topology.roles_of_type(expanded, core_params.MIC) if one.server), *addresses]
    for kind, copied in _COPIED.items():
        existing = [one for one in topology.roles_of_type(expanded, kind) if one.site == site]
        params = {key: value for one in existing[:1] for key, value in one.params.items() if key in copied}
        orders = itertools.count(max((one.order or 0 for one in existing), default=0) + 1)
        for server in dict.fromkeys(hosts):
            if all(one.server != server for one in existing):
                name = next(one for n in itertools.count(1) if (one := names.RoleName(f"{kind}{n}")) not in roles)
                is_ordered = all(one.order is not None for one in existing)
                roles[name] = model.Role(type=kind, order=next(orders) if is_ordered else None, params=params)
                placed[server] = (*placed.get(server, ()), name)
    return msgspec.structs.replace(
        document, servers=servers | dict(document.servers), roles=roles, structure={**document.structure, site: placed}
    )


def without_coordinators(document: model.Document, servers: Collection[names.ServerName]) -> model.Document:
    """Return the document without the coordinators and web roles of these servers. Another coordinator must remain.

    A domain centre moves to a remaining coordinator that has none. A server that is left without roles is removed.
    """
    expanded = expansion.expand(document)
    site = document_pair.master_site(expanded)
    assert site is not None
    hosts = {kind: [one.server for one in topology.roles_of_type(expanded, kind)] for kind in _CORE}
    free = [one for one in hosts[core_params.MIC] if one and one not in servers and one not in hosts[core_params.DC]]
    roles, placed = dict(document.roles), dict(document.structure[site])
    for server in servers:
        for name in placed[server]:
            if roles[name].type == core_params.DC and free:
                placed[free.pop(0)] += (name,)
            elif roles[name].type in _CORE:
                del roles[name]
        placed[server] = tuple(name for name in placed[server] if document.roles[name].type not in _CORE)
    emptied = {server for server in servers if not placed[server]}
    return msgspec.structs.replace(
        document,
        servers={name: one for name, one in document.servers.items() if name not in emptied},
        roles=roles,
        structure={**document.structure, site: {name: one for name, one in placed.items() if name not in emptied}},
    )


def format_additions(document: model.Document, target: model.Document, source: _Plain) -> str:
    """Return the YAML that turns `document` into `target`, if a user merges it into the `source` of `document`.

    `target` is a result of this module. A list in the YAML replaces the list in the source.
    """
    return yaml_output.dump(_Additions(document, target, source).build()).rstrip("\n")


class _Additions:
    """Writes additions in the style of a source: in `structure`, or in the `roles` of the master site's servers."""

    def __init__(self, document: model.Document, target: model.Document, source: _Plain) -> None:
        self._old, self._new, self._source = document, expansion.expand(target), source
        self._site = document_pair.master_site(self._new) or names.SiteName("")
        self._written_site = _at(source, "sites", self._site)
        self._has_structure = self._site in _at(source, "structure") or "like" in self._written_site
        self._result: dict[str, Any] = {}

    def build(self) -> dict[str, Any]:
        for kind in _WORDS:
            for one in self._roles_to_place(kind):
                self._place(one)
        for one in topology.roles_of_type(self._new, core_params.MIC):
            if one.name in self._old.roles and self._old.roles[one.name] != self._new.document.roles[one.name]:
                etcd = {key: one.params[key] for key in _ETCD if key in one.params}
                self._section("roles")[one.name] = _inline({"type": one.type, "params": etcd})
        return self._result

    def _roles_to_place(self, kind: names.RoleTypeName) -> Iterator[expansion.PlacedRole]:
        """Yield the new roles of a type. A role that runs by default stops once the source places another one, so
        such a role is yielded too.
        """
        roles = [one for one in topology.roles_of_type(self._new, kind) if one.site == self._site]
        old = [one for one in roles if one.name in self._old.roles]
        if len(old) < len(roles):
            is_placed = any(map(self._is_placed_by_source, old))
            yield from (one for one in roles if not is_placed or one not in old)

    def _is_placed_by_source(self, one: expansion.PlacedRole) -> bool:
        listed = (*_at(self._source, "structure", self._site).get(str(one.server), ()), *self._listed(one))
        selecting = (
            name
            for roles in (_at(self._source, "roles"), _at(self._written_site, "roles"))
            for name in roles
            if "run_on" in _at(roles, name)
        )
        return any(
            f"-{one.name}".endswith(f"-{entry}") or (entry == _WORDS[one.type] and self._is_free(entry))
            for entry in (*listed, *selecting)
        )

    def _is_free(self, word: str) -> bool:
        return word not in _at(self._source, "roles") and word not in _at(self._written_site, "roles")

    def _key(self, one: expansion.PlacedRole) -> str:
        """Return the name under which the master site lists a role's server."""
        short = str(one.server).removeprefix(f"{self._site}-")
        return short if short in _at(self._written_site, "servers") else str(one.server)

    def _listed(self, one: expansion.PlacedRole) -> list[str]:
        return list(_at(self._written_site, "servers", self._key(one)).get("roles") or ())

    def _place(self, one: expansion.PlacedRole) -> None:
        assert one.server is not None
        entry: str = _WORDS[one.type]
        if self._has_structure or not self._is_free(entry) or (one.params and one.name not in self._old.roles):
            entry = one.name
            if one.name not in _at(self._source, "roles"):
                self._section("roles")[one.name] = _inline(msgspec.to_builtins(self._new.document.roles[one.name]))
        if self._has_structure:
            if one.server not in self._old.servers:
                self._section("servers")[one.server] = _inline({"interfaces": {"lan": one.address}})
            written = _at(self._source, "structure", self._site).get(one.server, ())
            self._section("structure", self._site).setdefault(one.server, list(written)).append(entry)
            return
        written = _at(self._written_site, "servers").get(self._key(one))
        address = {} if isinstance(written, Mapping) else {"address": written or one.address}
        servers = self._section("sites", self._site, "servers")
        servers.setdefault(self._key(one), {**address, "roles": self._listed(one)})["roles"].append(entry)

    def _section(self, *path: str) -> dict[str, Any]:
        section = self._result
        for key in path:
            section = section.setdefault(key, {})
        return section


def _at(content: _Plain, *path: str) -> _Plain:
    """Return the map at a path, or an empty map if there is none."""
    for key in path:
        content = value if isinstance(value := content.get(key), Mapping) else {}
    return content


def _inline(value: _Plain) -> msgspec.Raw:
    """Return a small map of names and numbers as one line of YAML."""

    def text(item: object) -> str:
        if isinstance(item, Mapping):
            return "{" + ", ".join(f"{key}: {text(inner)}" for key, inner in item.items()) + "}"
        return item if isinstance(item, str) and item in _WORDS else msgspec.json.encode(item).decode()

    return msgspec.Raw(text(value))
