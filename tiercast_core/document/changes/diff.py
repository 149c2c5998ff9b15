"""Computes the differences between two documents by site, server, worker process and role.

The expanded documents are compared, so a changed template appears at every role that uses it. An unchanged role
is not listed. Applying the difference to the running roles of the old document yields those of the new one.
"""

import enum
import functools
import itertools
import operator
from collections.abc import Hashable, Iterable, Iterator, Mapping
from typing import Any, Literal

import msgspec

from tiercast_core import names, role
from tiercast_core.document import active_references, expansion, identities, model, references, release_labels, topology

_PLAIN = {
    "site": "site",
    "server": "server",
    "address": "address",
    "type": "type",
    "interface": "interface",
    "order": "order",
    "group": "group",
    "id": "id",
    "separate": "separate",
    "refresh": "refresh",
    "node": "label",  # the path "node" is that of the node's name
}
_PLAIN_PATHS = tuple(_PLAIN.values())
_plain_fields = operator.attrgetter(*_PLAIN)
_node_of = operator.attrgetter("server", "node")
_needs_restart = operator.attrgetter("site", "address", "type", "identity")
_MAPS = (dict, Mapping)  # the first test is much faster
_ITEMIZED = ("templates", "sites", "servers", "roles", "structure")
_SECTIONS = tuple(name for name in model.Document.__struct_fields__ if name not in _ITEMIZED)


class RoleAction(enum.StrEnum):
    """The action that a change requires for a role."""

    START = "start"
    STOP = "stop"
    HOT = "hot"
    RESTART = "restart"
    MOVE = "move"


class Change(msgspec.Struct, frozen=True, gc=False):
    """One changed value at a dotted path. A missing value is None."""

    path: str
    old: Any
    new: Any


class Placement(msgspec.Struct, frozen=True, gc=False):
    """The site, server and worker process in which a role runs."""

    site: names.SiteName
    server: names.ServerName
    node: names.NodeName


class RoleChange(msgspec.Struct, frozen=True, gc=False):
    """The action that a change requires for one role, and the changed values that cause it."""

    role: names.RoleName
    action: RoleAction
    old: Placement | None
    new: Placement | None
    changes: tuple[Change, ...] = ()
    placed: expansion.PlacedRole | None = None
    """The role as it will run, or None if it stops."""
    keeps: str = ""
    """The folder on the old server in which the role's data stays."""
    template: str = ""
    """The role's template in the new document, or in the old one if the role stops."""
    old_second: Placement | msgspec.UnsetType = msgspec.UNSET
    """Where the second instance of a role with `standby_on` has run, if the change alters or stops that instance."""
    new_second: Placement | msgspec.UnsetType = msgspec.UNSET
    """Where the second instance will run, if the change alters or starts that instance."""

    @property
    def old_locations(self) -> tuple[Placement, ...]:
        """Return where the changed instances of the role run before the change."""
        return tuple(one for one in (self.old, self.old_second) if isinstance(one, Placement))

    @property
    def new_locations(self) -> tuple[Placement, ...]:
        """Return where the changed instances of the role run after the change."""
        return tuple(one for one in (self.new, self.new_second) if isinstance(one, Placement))

    @property
    def locations(self) -> list[Placement]:
        """Return where the changed instances of the role run before or after the change."""
        candidates = self.old, self.new, self.old_second, self.new_second
        return [one for one in candidates if isinstance(one, Placement)]

    @property
    def interrupted_locations(self) -> tuple[Placement, ...]:
        """Return where the change stops or restarts an instance of the role."""
        if self.action is not RoleAction.HOT:
            return self.old_locations
        second = self.old_second
        return (second,) if isinstance(second, Placement) and second != self.new_second else ()


class NodeChange(msgspec.Struct, frozen=True, gc=False):
    """A worker process that is added or removed. If the roles of a process change, the process is listed as
    removed under its old name and as added under its new name.
    """

    node: names.NodeName
    server: names.ServerName
    action: Literal["start", "stop"]


class SiteOrServerChange(msgspec.Struct, frozen=True):
    """A site or a server that is added, removed or changed."""

    name: str
    action: Literal["added", "removed", "changed", "renamed"]
    """Only a difference that has been prepared for display has `renamed`; see `renames`."""
    changes: tuple[Change, ...] = ()


class Difference(msgspec.Struct, frozen=True, dict=True):
    """All differences between two documents, sorted by name."""

    sites: tuple[SiteOrServerChange, ...] = ()
    servers: tuple[SiteOrServerChange, ...] = ()
    nodes: tuple[NodeChange, ...] = ()
    roles: tuple[RoleChange, ...] = ()
    settings: tuple[Change, ...] = ()
    """The changes in all sections of the document except `templates`, `sites`, `servers`, `roles` and `structure`."""
    unchanged: int = 0
    """The number of running roles that the change does not affect."""
    templates: tuple[SiteOrServerChange, ...] = ()
    idle: tuple[SiteOrServerChange, ...] = ()
    """The changes to roles that run under neither the old nor the new document."""
    renamed_sites: tuple[tuple[names.SiteName, names.SiteName], ...] = ()
    """The old and the new name of each renamed site. `sites` lists these names as removed and added."""

    @property
    def unused_templates(self) -> tuple[SiteOrServerChange, ...]:
        """Return the changed templates that affect no running role."""
        used = {change.template for change in self.roles}
        return tuple(item for item in self.templates if item.name not in used)

    @functools.cached_property
    def affected_servers(self) -> frozenset[names.ServerName]:
        """Return the servers that are changed themselves, or on which a changed instance of a role runs before or
        afterwards.
        """
        servers = {names.ServerName(item.name) for item in self.servers}
        servers.update([location.server for change in self.roles for location in change.locations])
        return frozenset(servers)

    def count(self, action: RoleAction) -> int:
        """Return the number of roles with this action."""
        return operator.countOf(map(operator.attrgetter("action"), self.roles), action)


Running = Mapping[names.RoleName, expansion.PlacedRole]


def running_roles(expanded: expansion.Expanded) -> Running:
    """Return the roles of a document that are enabled and placed on a server."""
    if sum(map(len, expanded.by_type.values())) == len(expanded.roles):
        return expanded.roles
    return {name: placed for name, placed in expanded.roles.items() if placed.enabled and placed.server is not None}


def difference(old: model.Document, new: model.Document, catalogue: role.Catalogue) -> Difference:
    """Return the differences between the documents `old` and `new`. If a changed role has a type that is not in the
    catalogue, the role is assumed to need a restart.
    """
    return compare_expanded(expansion.expand(old), expansion.expand(new), catalogue)


def compare_expanded(old: expansion.Expanded, new: expansion.Expanded, catalogue: role.Catalogue) -> Difference:
    """Return the differences from `old` to `new`, as `difference` does, for documents that are already expanded."""
    servers = _changed_servers(old, new)
    edited = servers | model.changed_names(old.document.servers, new.document.servers)
    clients = list(active_references.clients_of_changed_instances(old, new, edited))
    hidden = {one.name: active_references.changes_after_failover(old, new, one.name) for one in clients}
    servers |= {one.server for one in clients if one.server}
    old_placements, new_placements = _placements(old, servers), _placements(new, servers)
    before, after, comparer = running_roles(old), running_roles(new), _Comparer(catalogue, hidden)
    changes = tuple(
        change
        for name in sorted({*old_placements, *new_placements, *model.changed_names(before, after)})
        if (
            change := comparer.role(
                before.get(name),
                after.get(name),
                (old_placements.get(name), new_placements.get(name)),
                (new.document.roles.get(name) or old.document.roles[name]).like or "",
            )
        )
    )
    if old.seconds or new.seconds:
        changes = tuple(_with_second_instances(changes, old, new, hidden))
    idle = {
        name
        for one, active in ((old, before), (new, after))
        for name in (one.roles.keys() - active.keys() if len(active) < len(one.roles) else ())
        if name not in before and name not in after
    }
    return Difference(
        sites=_site_changes(old.document, new.document),
        servers=_server_changes(old.document, new.document),
        nodes=tuple(_worker_process_changes(old_placements, new_placements)),
        roles=changes,
        settings=_setting_changes(old.document, new.document),
        unchanged=len(after) - sum(change.placed is not None for change in changes),
        templates=_item_changes(old.document.templates, new.document.templates),
        idle=_item_changes(
            {name: old.document.roles[name] for name in idle if name in old.document.roles},
            {name: new.document.roles[name] for name in idle if name in new.document.roles},
        ),
        renamed_sites=tuple(sorted(identities.renamed_sites(old, new).items())),
    )


def changed_values(old: object, new: object, path: str = "") -> Iterator[Change]:
    """Yield the values that differ, by dotted path. Maps are compared key by key, and lists as a whole."""
    if isinstance(old, _MAPS) and isinstance(new, _MAPS):
        for key in sorted(old.keys() | new.keys()):
            if (before := old.get(key)) != (after := new.get(key)):
                yield from changed_values(before, after, f"{path}.{key}" if path else str(key))
    elif old != new:
        yield Change(path, old, new)


Placements = Mapping[names.RoleName, Placement]


def _changed_servers(old: expansion.Expanded, new: expansion.Expanded) -> set[names.ServerName]:
    """Return the servers whose worker processes may differ. The other servers need no comparison."""
    result = model.changed_names(old.by_server, new.by_server)
    before = old.document.servers
    after = new.document.servers
    return result | {
        name
        for name in model.replaced_names(before, after) - result
        if name not in before
        or name not in after
        or expansion.control_address(before[name]) != expansion.control_address(after[name])
    }


def _placements(expanded: expansion.Expanded, servers: Iterable[names.ServerName]) -> Placements:
    placements, places = {}, topology.site_by_server(expanded.document)
    for server in sorted(places.keys() & servers):
        for node, roles in topology.roles_by_node(expanded, server):
            location = Placement(places[server], server, node)
            for placed in roles:
                if not placed.second:
                    placements[placed.name] = location
    return placements


def _with_second_instances(
    changes: Iterable[RoleChange],
    old: expansion.Expanded,
    new: expansion.Expanded,
    hidden: Mapping[names.RoleName, Mapping[str, tuple[str, str]]],
) -> Iterator[RoleChange]:
    """Add the placements of each second instance that changes with its role. For `hidden`, see `_Comparer`."""
    seconds = [{one.name: one for one in side.seconds} for side in (old, new)]
    for change in changes:
        before, after = (one.get(change.role) for one in seconds)
        was, becomes = _second_placement(old, before), _second_placement(new, after)
        if (was or becomes) and (before != after or was != becomes or hidden.get(change.role)):
            yield msgspec.structs.replace(change, old_second=was, new_second=becomes)
        else:
            yield change


def _second_placement(
    expanded: expansion.Expanded, second: expansion.PlacedRole | None
) -> Placement | msgspec.UnsetType:
    if second is None or second.site is None or second.server is None:
        return msgspec.UNSET
    nodes = topology.roles_by_node(expanded, second.server)
    return Placement(second.site, second.server, next(node for node, roles in nodes if second in roles))


def _data_folder(old: expansion.PlacedRole, catalogue: role.Catalogue) -> str:
    role_type = catalogue.get(old.type)
    return f"state/{old.identity}/" if role_type is not None and role_type.keeps_data else ""


class _Comparer:
    """Compares roles. Many roles share their parameters, so each pair of parameter maps is compared only once."""

    def __init__(
        self, catalogue: role.Catalogue, hidden: Mapping[names.RoleName, Mapping[str, tuple[str, str]]]
    ) -> None:
        """`hidden` holds the result of `active_references.changes_after_failover` for each role that may have any."""
        self._catalogue, self._hidden = catalogue, hidden
        self._changes: dict[tuple[int, int], tuple[Change, ...]] = {}
        self._is_hot: dict[Hashable, bool] = {}

    def role(
        self,
        old: expansion.PlacedRole | None,
        new: expansion.PlacedRole | None,
        placements: tuple[Placement | None, Placement | None],
        template: str,
    ) -> RoleChange | None:
        if old is None:
            assert new is not None
            return RoleChange(new.name, RoleAction.START, *placements, placed=new, template=template)
        if new is None:
            return RoleChange(
                old.name,
                RoleAction.STOP,
                *placements,
                keeps=_data_folder(old, self._catalogue),
                template=template,
            )
        placed = new
        for reference, (was, becomes) in self._hidden.get(new.name, {}).items():
            old = msgspec.structs.replace(old, references={**old.references, reference: was})
            new = msgspec.structs.replace(new, references={**new.references, reference: becomes})
        if old == new and placements[0] == placements[1]:
            return None
        assert placements[0] is not None
        assert placements[1] is not None
        params = (id(old.params), id(new.params))
        if params not in self._changes:
            is_same = old.params is new.params
            self._changes[params] = () if is_same else tuple(changed_values(old.params, new.params, "params"))
        changes = (*_changed_fields(old, new, (placements[0], placements[1])), *self._changes[params])
        action = self.action(old, new, renamed=placements[0].node != placements[1].node)
        keeps = _data_folder(old, self._catalogue) if action is RoleAction.MOVE else ""
        return RoleChange(new.name, action, *placements, changes, placed, keeps, template)

    def action(self, old: expansion.PlacedRole, new: expansion.PlacedRole, *, renamed: bool) -> RoleAction:
        if old.server != new.server:
            return RoleAction.MOVE
        if renamed or _needs_restart(old) != _needs_restart(new):
            return RoleAction.RESTART
        if new.refresh not in {"", old.refresh} and new.type not in references.JOBS:
            return RoleAction.RESTART
        key = (new.type, _effective_params_key(old), _effective_params_key(new))
        if key not in self._is_hot:
            before, after = old.running_params, new.running_params
            self._is_hot[key] = before == after or _reloads_in_place(before, after, self._catalogue.get(new.type))
        return RoleAction.HOT if self._is_hot[key] else RoleAction.RESTART


def needs_restart(old: expansion.PlacedRole, new: expansion.PlacedRole, catalogue: role.Catalogue) -> bool:
    """Return whether a role that stays in its worker process restarts for its new definition."""
    return _Comparer(catalogue, {}).action(old, new, renamed=False) is RoleAction.RESTART


def _effective_params_key(placed: expansion.PlacedRole) -> Hashable:
    """Return a key that two roles of one type share only if they run with the same parameters."""
    return id(placed.params), placed.lease, *placed.references.items()


def _changed_fields(
    old: expansion.PlacedRole, new: expansion.PlacedRole, placements: tuple[Placement, Placement]
) -> list[Change]:
    result = []
    if (old_fields := _plain_fields(old)) != (new_fields := _plain_fields(new)):
        for index in itertools.compress(itertools.count(), map(operator.ne, old_fields, new_fields, strict=False)):
            result.append(Change(_PLAIN_PATHS[index], old_fields[index], new_fields[index]))  # noqa: PERF401 faster
    if placements[0].node != placements[1].node:
        result.append(Change("node", placements[0].node, placements[1].node))
    if old.references != new.references:
        for reference in sorted(model.changed_names(old.references, new.references)):
            before, after = old.references.get(reference), new.references.get(reference)
            if None not in {before, after} or old.params == new.params:
                result.append(Change(f"{{{reference}}}", before, after))
    return result


def _reloads_in_place(old: expansion.Params, new: expansion.Params, role_type: role.RoleType | None) -> bool:
    if role_type is None:
        return False
    try:
        return role_type.hot(role_type.read(old), role_type.read(new))
    except msgspec.ValidationError:
        return False


def _worker_process_changes(old: Placements, new: Placements) -> Iterator[NodeChange]:
    before, after = set(map(_node_of, old.values())), set(map(_node_of, new.values()))
    by_server: dict[names.ServerName, list[names.NodeName]] = {}
    for server, node in before ^ after:
        by_server.setdefault(server, []).append(node)
    for server in sorted(by_server):  # one large sort would not let other threads run
        for node in sorted(by_server[server]):
            yield NodeChange(node, server, "start" if (server, node) in after else "stop")


def _item_changes(old: Mapping[Any, model.Struct], new: Mapping[Any, model.Struct]) -> tuple[SiteOrServerChange, ...]:
    return tuple(
        change
        for name in sorted(model.changed_names(old, new))
        if (change := _compare_item(name, old.get(name), new.get(name)))
    )


def _site_changes(old: model.Document, new: model.Document) -> tuple[SiteOrServerChange, ...]:
    """Return the changed sites. A change of the release is listed for the servers instead."""
    return _item_changes(*(release_labels.labelled_sites(one, release_labels.Releases()) for one in (old, new)))


def _server_changes(old: model.Document, new: model.Document) -> tuple[SiteOrServerChange, ...]:
    """Return the changed servers. A server that only moves to another site also counts as changed."""
    result = {item.name: item for item in _item_changes(old.servers, new.servers)}
    before, after = topology.site_by_server(old), topology.site_by_server(new)
    for name in model.changed_names(before, after):
        if name in old.servers and name in new.servers:
            site_change = Change("site", before.get(name), after.get(name))
            existing = result.get(name)
            result[name] = SiteOrServerChange(name, "changed", (site_change, *(existing.changes if existing else ())))
    versions = [release_labels.version(release_labels.current(one)) or None for one in (old, new)]
    for name in before.keys() & after.keys() if versions[0] != versions[1] else ():
        earlier = result[name].changes if name in result else ()
        result[name] = SiteOrServerChange(name, "changed", (*earlier, Change("tiercast", versions[0], versions[1])))
    return tuple(result[name] for name in sorted(result))


def _compare_item(name: str, old: model.Struct | None, new: model.Struct | None) -> SiteOrServerChange | None:
    if old == new:
        return None
    if old is None:
        return SiteOrServerChange(name, "added")
    if new is None:
        return SiteOrServerChange(name, "removed")
    return SiteOrServerChange(
        name, "changed", tuple(changed_values(msgspec.to_builtins(old), msgspec.to_builtins(new)))
    )


def _setting_changes(old: model.Document, new: model.Document) -> tuple[Change, ...]:
    before = {section: msgspec.to_builtins(getattr(old, section)) for section in _SECTIONS}
    after = {section: msgspec.to_builtins(getattr(new, section)) for section in _SECTIONS}
    return tuple(changed_values(before, after))
