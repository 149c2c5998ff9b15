"""Expands a flat document into the final form of each role: merges the role with its template, replaces aliases,
and adds the role's site, server and address.

Placeholders such as `{files}` are not replaced, because the role type fills them in on the server. References such
as `{address:redis1}` also stay in `params`. Their values are stored in `references`, and `running_params` inserts
them.

Expansion never fails: a reference that does not resolve has no value, and `document.validation` reports it. The
result depends only on the document and contains every role once.
"""

import operator
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any

import msgspec

from tiercast_core import names
from tiercast_core.document import leases, model, public_addresses, references
from tiercast_core.support import role_copies

ALIAS = re.compile(r"alias://paths/([A-Za-z0-9_-]+)")
ALIAS_MARK = "alias://"
GROUP = "group:"
"""The prefix that turns the name of a group into the name of its standby set."""

IDENTITY, GROUP_IDENTITY = "identity", "group_identity"
"""The parameters of a program that give the names under which its data and its standby group are known."""

ANY_ADDRESS, LOOPBACK = "0.0.0.0", "127.0.0.1"  # noqa: S104 the address of such an interface is not known
"""The address on which the roles of an `auto` interface listen, and the address at which their own server
reaches them.
"""

Params = Mapping[str, Any]
_Placement = tuple[names.SiteName, names.ServerName]
_name_of = operator.attrgetter("name")
_index_keys = operator.attrgetter("type", "enabled", "server")


class PlacedRole(msgspec.Struct, frozen=True, gc=False):
    """One role with the values from its template, its server and its site."""

    name: names.RoleName
    type: names.RoleTypeName
    params: Params
    interface: str
    address: str
    order: int | None
    group: str | None
    id: int | None
    enabled: bool
    separate: bool
    node: str | None
    site: names.SiteName | None
    server: names.ServerName | None
    references: Mapping[str, str] = {}
    """The values of the references in `params`, such as `address:redis1`. References that do not resolve are
    omitted.
    """

    lease: str = ""
    """For a role with standbys, how long the active instance may run without contact with the coordinator."""
    second: bool = False
    """Whether this is the role's second instance, which runs on the server given in `standby_on`."""
    contest: str = ""
    """The name of the standby set to which the role belongs, if the role has a `lease`; see the module `standby`."""
    followed: str | msgspec.UnsetType | None = msgspec.UNSET
    """For a job with `follows`, the instance of that standby set on the job's server, or an empty string if the server
    has none. The value is None if the instance has no standbys, so that the job always runs.
    """
    followed_identity: str = ""
    refresh: str = ""
    """The last request to replace the role's worker process if that is outdated."""

    @property
    def running(self) -> bool:
        """Return whether the role is enabled and placed on a server."""
        return self.enabled and self.server is not None

    @property
    def is_paired(self) -> bool:
        """Return whether this is one of the two instances of a role with `standby_on`."""
        return bool(self.lease and self.params.get("standby_on"))

    @property
    def identity(self) -> names.RoleName:
        """Return the name that identifies the role's data, and that stays the same when the role is renamed."""
        return identity(self.name, self.type, self.params)

    @property
    def running_params(self) -> Params:
        """Return the parameters with which the role runs: `params` with the references filled in and the lease
        added.
        """
        params = references.fill(self.params, self.references) if self.references else self.params
        if self.followed is not msgspec.UNSET:
            return {**params, "follows": self.followed_identity or self.followed}
        if self.lease:
            return {**params, "lease": self.lease}
        if "lease" in params and self.type == references.PROCESS:
            return {name: value for name, value in params.items() if name != "lease"}
        return params


def identity(name: names.RoleName, kind: names.RoleTypeName, params: Params) -> names.RoleName:
    """Return the identity of a role; see `document.identities`."""
    written = params.get(IDENTITY)
    return names.RoleName(written) if isinstance(written, str) and kind in references.PROGRAMS else name


class Expanded(msgspec.Struct, frozen=True):
    """The document with all its roles, indexed by name, by server and by type."""

    document: model.Document
    roles: Mapping[names.RoleName, PlacedRole]
    by_server: Mapping[names.ServerName, tuple[PlacedRole, ...]]
    """The placed roles, including disabled ones, in the order of the document's structure."""
    by_type: Mapping[names.RoleTypeName, tuple[PlacedRole, ...]]
    """The roles of each type that are both placed and enabled."""
    seconds: tuple[PlacedRole, ...] = ()
    """The second instances of the roles with `standby_on`, which run on the servers that `standby_on` names. These
    instances are also in `by_server`, but not in `roles` or `by_type`.
    """


class _ReferenceList(msgspec.Struct, frozen=True, gc=False):
    """The sorted references in the parameters of a program, and the roles that they name."""

    references: tuple[str, ...]
    roles: tuple[names.RoleName, ...]


class _CachedExpansion(msgspec.Struct, frozen=True, gc=False):
    """The expansion that a document keeps. It does not refer to the document."""

    fields: tuple[Any, ...]
    """The fields of `Expanded`, without the first."""
    unresolved: Mapping[names.RoleName, PlacedRole]
    """The roles without the values that depend on other roles: references and leases."""
    referring: Mapping[names.RoleName, _ReferenceList]
    """The references of each program that has any."""
    placements: Mapping[names.RoleName, _Placement]
    maps: Collection[Params]
    """See `parameter_maps`."""


def expand(
    document: model.Document,
    *,
    aliased: bool = True,
    referring: bool = True,
    earlier: model.Document | None = None,
) -> Expanded:
    """Return the document with the final parameters and placement of every role. If the document is known to
    contain no aliases or no references, pass False for `aliased` or `referring` to skip the search for them.

    The document keeps its expansion, so a second call takes no time. If `earlier` has been expanded, only the changed
    roles are expanded again. A role is the same object in both results only if its definition, its template, its
    server and its references are unchanged.
    """
    if not (aliased and referring):
        return Expanded(document, *_compute_expansion(document, None, aliased=aliased, referring=referring).fields)
    kept = _cached_expansion(document)
    if kept is None:
        kept = vars(document)["expansion"] = _compute_expansion(document, earlier, aliased=True, referring=True)
    return Expanded(document, *kept.fields)


def unresolved_programs(document: model.Document) -> list[PlacedRole]:
    """Return the programs that contain a reference without a value, sorted by name."""
    roles, kept = expand(document).roles, _cached_expansion(document)
    assert kept is not None
    incomplete = (
        name for name, listed in kept.referring.items() if len(roles[name].references) < len(listed.references)
    )
    return [roles[name] for name in sorted(incomplete)]


def parameter_maps(expanded: Expanded) -> Collection[Params]:
    """Return the parameters of all roles, without the maps that are repeated because equal roles share them."""
    kept = _cached_expansion(expanded.document)
    return kept.maps if kept is not None and kept.fields[0] is expanded.roles else _distinct_params(expanded.roles)


def has_parameter(expanded: Expanded, name: str) -> bool:
    """Return whether any role has this parameter. That is much faster than visiting the roles."""
    return any(name in params for params in parameter_maps(expanded))


def _distinct_params(roles: Mapping[names.RoleName, PlacedRole]) -> Collection[Params]:
    maps = list(map(operator.attrgetter("params"), roles.values()))
    return tuple(dict(zip(map(id, maps), maps, strict=True)).values())


def _cached_expansion(document: model.Document | None) -> _CachedExpansion | None:
    return None if document is None else vars(document).get("expansion")


def _compute_expansion(
    document: model.Document, earlier: model.Document | None, *, aliased: bool, referring: bool
) -> _CachedExpansion:
    expander, before = _Expander(document, aliased=aliased), _cached_expansion(earlier)
    is_placed_alike = earlier is not None and earlier.structure == document.structure
    placements = before.placements if before and is_placed_alike else _placements_of(document)
    similar = {} if earlier is None or before is None else _reusable_roles(document, placements, earlier, before)
    redefined = set() if len(similar) == len(document.roles) else document.roles.keys() - similar.keys()
    changed = set(redefined)
    if earlier and before and similar:
        if servers := model.replaced_names(earlier.servers, document.servers):
            changed.update([name for name, placed in similar.items() if placed.server in servers])
        if not is_placed_alike:
            changed.update([name for name in similar if placements.get(name) != before.placements.get(name)])
    unresolved: dict[names.RoleName, Any] = dict.fromkeys(document.roles)
    unresolved.update(similar)
    for name in changed:
        params = similar[name].params if name in similar else None
        unresolved[name] = expander.role(name, document.roles[name], placements.get(name), params)
    found = dict(_references(unresolved[name] for name in redefined)) if referring else {}
    found |= {name: one for name, one in before.referring.items() if name in similar} if before else {}
    outdated = changed | (before.unresolved.keys() - unresolved.keys() if before and found else set())
    resolved = {
        name: msgspec.structs.replace(unresolved[name], references=before.fields[0][name].references)
        if before and name not in changed and outdated.isdisjoint(listed.roles)
        else _resolve_references(unresolved, name, listed.references, document)
        for name, listed in found.items()
    }
    roles = unresolved | resolved
    maps = before.maps if before and not redefined and len(roles) == len(before.unresolved) else _distinct_params(roles)
    if any("standby" in params for params in maps):
        resolved |= {placed.name: placed for placed in _standby_members(roles)}
    if document.schema != model.SCHEMA and any("follows" in params for params in maps):
        resolved |= {placed.name: placed for placed in _following_jobs(roles | resolved, document)}
    for name, placed in resolved.items():
        old = before.fields[0][name] if before and name not in changed else None
        roles[name] = old if old == placed else placed
    is_same_structure = earlier is not None and earlier.structure is document.structure
    fields = before and is_same_structure and _update_indexes(roles, before, redefined, resolved)
    return _CachedExpansion(
        fields or _build_indexes(document, roles, placements),
        unresolved if resolved else roles,
        found,
        placements,
        maps,
    )


def _placements_of(document: model.Document) -> Mapping[names.RoleName, _Placement]:
    return {
        name: location
        for site, servers in document.structure.items()
        for server, placed in servers.items()
        for location in [(site, server)]
        for name in placed
    }


def _reusable_roles(
    document: model.Document,
    placements: Mapping[names.RoleName, _Placement],
    earlier: model.Document,
    before: _CachedExpansion,
) -> Mapping[names.RoleName, PlacedRole]:
    """Return the roles of `earlier` that have the same definition, template and aliases in `document`. Definitions
    and templates are compared by identity, because equality does not distinguish 1 from `true`.
    """
    if document.aliases != earlier.aliases:
        return {}
    redefined = model.replaced_names(earlier.roles, document.roles)
    if templates := model.replaced_names(earlier.templates, document.templates):
        redefined.update([name for name, role in earlier.roles.items() if (role.like or "") in templates])
    result = dict(before.unresolved)
    for name in redefined:
        result.pop(name, None)
    old, new = ({name: one.paths for name, one in it.servers.items() if one.paths} for it in (earlier, document))
    if not old and not new:
        return result
    return {
        name: placed
        for name, placed in result.items()
        if old.get(placed.server or _NO_SERVER) == new.get(placements[name][1] if name in placements else _NO_SERVER)
    }


def _update_indexes(
    roles: Mapping[names.RoleName, PlacedRole],
    before: _CachedExpansion,
    redefined: Iterable[names.RoleName],
    resolved: Iterable[names.RoleName],
) -> tuple[Any, ...] | None:
    """Return the result of `_build_indexes` by updating that of an earlier document with the same `structure`. Return
    None if that is not possible. `resolved` contains all roles that have a lease.
    """
    old, by_server, by_type, seconds = before.fields
    if seconds or list(old) != list(roles):
        return None
    if any(_index_keys(roles[name]) != _index_keys(old[name]) for name in redefined):
        return None
    if any(roles[name].is_paired for name in resolved):
        return None

    def updated(index: Mapping[Any, Iterable[PlacedRole]], keys: set[Any]) -> Mapping[Any, Any]:
        new = {key: tuple(map(roles.__getitem__, map(_name_of, index[key]))) for key in keys & index.keys()}
        return {**index, **new}

    changed = [roles[name] for name in model.replaced_names(old, roles)]
    servers, kinds = {one.server for one in changed}, {one.type for one in changed}
    return roles, updated(by_server, servers), updated(by_type, kinds), ()


def _build_indexes(
    document: model.Document,
    roles: Mapping[names.RoleName, PlacedRole],
    placements: Mapping[names.RoleName, _Placement],
) -> tuple[Any, ...]:
    seconds = tuple(_second_instances(roles, document))
    listed = sum(sum(map(len, servers.values())) for servers in document.structure.values())
    is_regular = listed == len(placements) and placements.keys() <= roles.keys()  # as in every valid document
    by_server = {
        server: tuple(map(roles.__getitem__, placed))
        if is_regular
        else tuple(
            [roles[name] for name in dict.fromkeys(placed) if name in roles and placements[name] == (site, server)]
        )
        for site, servers in document.structure.items()
        for server, placed in servers.items()
    }
    for placed in seconds:
        assert placed.server is not None
        by_server[placed.server] = (*by_server[placed.server], placed)
    by_type: dict[names.RoleTypeName, list[PlacedRole]] = {}
    for role in roles.values():
        if role.enabled and role.server is not None:
            by_type.setdefault(role.type, []).append(role)
    kinds = {kind: tuple(roles_of_type) for kind, roles_of_type in by_type.items()}
    return roles, by_server, kinds, seconds


def _standby_members(roles: Mapping[names.RoleName, PlacedRole]) -> Iterator[PlacedRole]:
    """Yield each role that belongs to a standby set, with the name of the set and the lease duration filled in.

    A role with `standby_on` normally belongs to the set of its group. If all roles of a group have `standby_on`,
    each role forms its own set.
    """
    groups: dict[str, list[PlacedRole]] = {}
    for placed in roles.values():
        if "standby" in placed.params and placed.type == references.PROCESS and placed.running:
            groups.setdefault(f"{GROUP}{placed.group}" if placed.group else placed.name, []).append(placed)
    for name, members in groups.items():
        pairs = [one for one in members if one.params.get("standby_on")]
        if len(pairs) == len(members):
            yield from (msgspec.structs.replace(one, lease=leases.FOR_EVER, contest=one.name) for one in pairs)
        elif len(members) > 1:
            for one in members:
                yield msgspec.structs.replace(one, lease=leases.group_lease_duration(one.params), contest=name)


def _second_instances(roles: Mapping[names.RoleName, PlacedRole], document: model.Document) -> Iterator[PlacedRole]:
    """For each role with `standby_on`, yield the role's second instance, which runs on the server that `standby_on`
    names.
    """
    pairs = [placed for placed in roles.values() if placed.is_paired]
    sites = {server: site for site, servers in document.structure.items() for server in servers} if pairs else {}
    for placed in pairs:
        other = placed.params["standby_on"]
        if isinstance(other, str) and other in sites and other != placed.server:
            server = document.servers.get(names.ServerName(other), _NOWHERE)
            definition = document.roles[placed.name]
            template = document.templates.get(definition.like or "", _NO_TEMPLATE)
            interface = definition.interface or template.interface or control_interface(server)
            yield msgspec.structs.replace(
                placed,
                server=names.ServerName(other),
                site=sites[names.ServerName(other)],
                interface=interface,
                address=_listening_address(server, interface),
                second=True,
                refresh=_worker_refresh_id(server, placed.name),
            )


def _worker_refresh_id(server: model.Server, role: names.RoleName) -> str:
    if model.REFRESH_LABEL not in server.labels:
        return ""
    request, _, roles = server.labels[model.REFRESH_LABEL].partition(" ")
    return request if role in roles.split() else ""


def _following_jobs(roles: Mapping[names.RoleName, PlacedRole], document: model.Document) -> Iterator[PlacedRole]:
    """Yield each job that has `follows`, with the instance that it follows on its own server."""
    jobs = [one for one in roles.values() if one.type in references.JOBS and isinstance(one.params.get("follows"), str)]
    instances: dict[names.ServerName | None, list[PlacedRole]] = {}
    for one in (*roles.values(), *_second_instances(roles, document)) if jobs else ():
        if one.type == references.PROCESS and one.running:
            instances.setdefault(one.server, []).append(one)
    for job in jobs:
        name = job.params["follows"]
        local = next((one for one in instances.get(job.server, ()) if belongs_to(one, name, roles)), None)
        yield msgspec.structs.replace(
            job,
            followed="" if local is None else local.name if local.lease else None,
            followed_identity="" if local is None or not local.lease else local.identity,
        )


def belongs_to(instance: PlacedRole, name: str, roles: Mapping[names.RoleName, PlacedRole]) -> bool:
    """Return whether a program belongs to the standby set that a job's `follows` names. The name is that of the group,
    with or without its site, or that of any role in the set.
    """
    named = roles.get(names.RoleName(name))
    if instance.name == name or (named is not None and named.contest and named.contest == instance.contest):
        return True
    group = instance.group or ""
    return group == name or role_copies.is_qualified_name(name, group, "", instance.site or "")


def programs(expanded: Expanded) -> Iterator[PlacedRole]:
    """Yield the roles that run a program: services and jobs."""
    return (placed for kind in references.PROGRAMS for placed in expanded.by_type.get(kind, ()))


def calls_of(expanded: Expanded, caller: PlacedRole) -> Iterator[tuple[PlacedRole, str, str]]:
    """Yield each role to which a program refers, with the reference and its value. The reference names the role by its
    identity, so it stays the same when the role is renamed.
    """
    for reference, value in caller.references.items():
        if (callee := expanded.roles.get(references.role_of(reference))) is not None:
            yield callee, references.with_role(reference, callee.identity), value


def _references(roles: Iterable[PlacedRole]) -> Iterator[tuple[names.RoleName, _ReferenceList]]:
    """Yield each program that contains references such as `{address:redis1}`, with those references."""
    of_params: dict[int, _ReferenceList] = {}  # equal roles share their parameters
    for placed in roles:
        if placed.type in references.PROGRAMS:
            listed = of_params.get(id(placed.params))
            if listed is None:
                found = tuple(sorted(references.in_params(placed.params)))
                listed = of_params[id(placed.params)] = _ReferenceList(found, tuple(map(references.role_of, found)))
            if listed.references:
                yield placed.name, listed


def _resolve_references(
    roles: Mapping[names.RoleName, PlacedRole],
    name: names.RoleName,
    listed: Iterable[str],
    document: model.Document,
) -> PlacedRole:
    """Return a program with the values of those references in `listed` that resolve."""
    values = {
        reference: value for reference in listed if (value := resolve_reference(roles, name, reference, document))
    }
    return msgspec.structs.replace(roles[name], references=values)


def resolve_reference(
    roles: Mapping[names.RoleName, PlacedRole],
    own: names.RoleName,
    reference: str,
    document: model.Document | None = None,
) -> str:
    """Return the address or port that a reference such as `address:redis1` stands for, or an empty string if the
    reference does not resolve. `own` is the role whose parameters contain the reference.
    """
    target = roles.get(references.role_of(reference))
    if target is None or target.name == own or not target.address:
        return ""
    address, port = endpoint(document, target, roles[own].site if own in roles else target.site)
    return address if reference.startswith("address:") else str(port or "")


def endpoint(
    document: model.Document | None, target: PlacedRole, origin: names.SiteName | None
) -> tuple[str, int | None]:
    """Return the address and the port at which a server of the site `origin` reaches a role."""
    port = references.port(target.type, target.params)
    server = None if document is None or target.server is None else document.servers.get(target.server)
    if origin != target.site and (public := public_addresses.of_server(server)):
        return public.host, public.ports.get(target.type, port)
    return LOOPBACK if target.address == ANY_ADDRESS else target.address, port


def _listening_address(server: model.Server, interface: str) -> str:
    address = server.interfaces.get(interface, "")
    return ANY_ADDRESS if address == model.AUTO else address


def control_interface(server: model.Server) -> str:
    """Return the interface on which the server agent listens, which is also the default for the server's roles."""
    if server.control is not None:
        return server.control
    if len(server.interfaces) == 1:
        (only,) = server.interfaces
        return only
    return min(server.interfaces or ("",))


def control_address(server: model.Server) -> str:
    """Return the address on which the server agent listens."""
    return server.interfaces.get(control_interface(server), "")


def listen_addresses(server: model.Server, interface: str) -> tuple[str, ...]:
    """Return the addresses on which the services of an interface listen, starting with the current address and
    followed by previous ones.
    """
    return (server.interfaces.get(interface, ""), *server.former.get(interface, ()))


def merge_params(base: Params, over: Params) -> dict[str, Any]:
    """Return the parameters `base` with the parameters `over` merged into them. Maps are merged key by key. A list
    or scalar in `over` replaces the value in `base`, and `None` removes the key.
    """
    result = dict(base)
    for key, value in over.items():
        if value is None:
            result.pop(key, None)
        elif isinstance(value, dict):
            below = result.get(key)
            result[key] = merge_params(below if isinstance(below, dict) else {}, value)
        else:
            result[key] = value
    return result


def replace_aliases(value: object, paths: Mapping[str, str]) -> object:
    """Replace every `alias://paths/x` in the texts of `value`; an unknown alias stays as it is."""
    if isinstance(value, str):
        if ALIAS_MARK not in value:
            return value
        return ALIAS.sub(lambda match: paths.get(match[1], match[0]), value)
    if isinstance(value, list | tuple):
        return [replace_aliases(item, paths) for item in value]
    if isinstance(value, dict):
        return {key: replace_aliases(item, paths) for key, item in value.items()}
    return value


_NO_SERVER = names.ServerName("")
_NOWHERE = model.Server(interfaces={})
_NO_TEMPLATE = model.Template(type=names.RoleTypeName(""))


class _Expander:
    """Expands the roles of one document, and caches the results that several roles share."""

    def __init__(self, document: model.Document, *, aliased: bool) -> None:
        self._document = document
        self._aliased = aliased
        self._params_of: dict[tuple[int, names.ServerName | None], Params] = {}
        self._template_params: dict[tuple[str, names.ServerName | None], Params] = {}

    def role(
        self,
        name: names.RoleName,
        role: model.Role,
        location: _Placement | None,
        params: Params | None,
    ) -> PlacedRole:
        """Expand one role. `params` are its final parameters, if they are known."""
        template = self._document.templates.get(role.like or "", _NO_TEMPLATE)
        site, server_name = location or (None, None)
        server = self._document.servers.get(server_name or _NO_SERVER, _NOWHERE)
        interface = role.interface or template.interface or control_interface(server)
        enabled = template.enabled if role.enabled is None else role.enabled
        separate = template.separate if role.separate is None else role.separate
        return PlacedRole(
            name=name,
            type=template.type if role.type is None else role.type,
            params=self._params(role, server, server_name) if params is None else params,
            interface=interface,
            address=_listening_address(server, interface),
            order=role.order,
            group=template.group if role.group is None else role.group,
            id=role.id,
            enabled=enabled is not False,
            separate=separate is True,
            node=template.node if role.node is None else role.node,
            site=site,
            server=server_name,
            refresh=_worker_refresh_id(server, name),
        )

    def _params(self, role: model.Role, server: model.Server, name: names.ServerName | None) -> Params:
        own_paths = name if server.paths else None
        params = self._params_of.get((id(role), own_paths))
        if params is None:
            params = self._template_params_for(role.like or "", own_paths)
            if role.params:
                paths = self._alias_paths(own_paths)
                own = replace_aliases(role.params, paths) if self._aliased and paths else role.params
                assert isinstance(own, Mapping)
                params = merge_params(params, own)
            self._params_of[id(role), own_paths] = params
        return params

    def _template_params_for(self, like: str, own_paths: names.ServerName | None) -> Params:
        if (like, own_paths) not in self._template_params:
            params = replace_aliases(
                self._document.templates.get(like, _NO_TEMPLATE).params, self._alias_paths(own_paths)
            )
            assert isinstance(params, Mapping)
            self._template_params[like, own_paths] = merge_params({}, params)
        return self._template_params[like, own_paths]

    def _alias_paths(self, own_paths: names.ServerName | None) -> Mapping[str, str]:
        shared = self._document.aliases.paths
        return shared if own_paths is None else {**shared, **self._document.servers[own_paths].paths}
