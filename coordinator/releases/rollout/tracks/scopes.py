"""Describes which programs a revision changes, and which programs depend on them.

A scope is derived from the documents of a revision and of its parent, so the store holds nothing for it.
"""

import functools
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from coordinator.releases.revisions import plan
from coordinator.request import context, rollout_history, tracks
from coordinator.state import state as mic_state
from tiercast_core import names
from tiercast_core.document import active_references, expansion, model, references, release_labels
from tiercast_core.document.changes import application_changes, diff

_Value = tuple[str, str, int]
"""A template or a role, the path of a value in it, and the position of an item if the value is a list."""
_WHOLE = -1
_SHORTENED = -2  # stands for the items that a list has lost


class Scope:
    """The difference between a revision and its parent."""

    def __init__(self, difference: diff.Difference) -> None:
        self.difference = difference
        self.servers = difference.affected_servers
        self._parts: dict[frozenset[str], Scope] = {}

    def has_part(self, wanted: frozenset[str]) -> bool:
        return wanted in self._parts

    def of_applications(self, wanted: frozenset[str], *documents: model.Document) -> Scope:
        """Return the part of the scope that concerns some applications; see
        `application_changes.restrict_difference`.
        """
        if wanted not in self._parts:
            self._parts[wanted] = Scope(application_changes.restrict_difference(self.difference, wanted, *documents))
        return self._parts[wanted]

    @functools.cached_property
    def roles(self) -> Mapping[names.RoleName, diff.RoleChange]:
        return {change.role: change for change in self.difference.roles}

    @functools.cached_property
    def programs(self) -> tuple[str, ...]:
        """The templates of the changed roles, and the names of the changed roles that have no template."""
        return tuple(sorted({change.template or change.role for change in self.difference.roles}))

    @functools.cached_property
    def _changed_servers(self) -> Mapping[str, diff.SiteOrServerChange]:
        return {item.name: item for item in self.difference.servers}

    def servers_that_can_break_role(
        self, role: names.RoleName, server: names.ServerName, expanded: expansion.Expanded
    ) -> frozenset[names.ServerName]:
        """Return the servers on which the start of the change can make a role of `server` fail."""
        if role in self.roles or server in self._changed_servers:
            return frozenset((server,))
        changes = filter(None, map(self.roles.get, _role_with_dependencies(expanded, role)))
        return frozenset(location.server for change in changes for location in change.new_locations)

    def role_keeps_revision_params(self, role: names.RoleName, active: expansion.Expanded) -> bool:
        """Return whether a role that the revision changes still has the parameters that the revision gave it."""
        change, placed = self.roles.get(role), active.roles.get(role)
        return change is None or change.placed is None or (placed is not None and placed.params == change.placed.params)

    def is_replaced(self, active: expansion.Expanded) -> bool:
        """Return whether a later document has none of the values that the revision has set."""
        if any(
            _has_value(active, one, value) for value, changes in self._role_changes_by_value.items() for one in changes
        ):
            return False
        return not any(_keeps_server(active, item) for item in self._changed_servers.values())

    def servers_of_overwritten_values(
        self, old: expansion.Expanded, new: expansion.Expanded
    ) -> Iterator[frozenset[names.ServerName]]:
        """For each value of the revision that a role has in the document `old` and no role has in `new`, yield the
        servers that were to get it.
        """
        for value, changes in self._role_changes_by_value.items():
            had, has = (any(_has_value(one, change, value) for change in changes) for one in (old, new))
            if had and not has:
                yield frozenset(location.server for one in changes for location in one.locations)

    def servers_losing_values(self, old: expansion.Expanded, new: expansion.Expanded) -> set[names.ServerName]:
        """Return the servers on which a role has a value of the revision in the document `old`, but not in `new`."""
        return {server for server in self._values_by_server if self.server_loses_values(server, old, new)}

    def server_loses_values(self, server: names.ServerName, old: expansion.Expanded, new: expansion.Expanded) -> bool:
        """Return whether `servers_losing_values` contains a server, without examining the other servers."""
        return any(
            _has_value(old, change, value) and not _has_value(new, change, value)
            for value, change in self._values_by_server.get(server, ())
        )

    @functools.cached_property
    def _values_by_server(self) -> Mapping[names.ServerName, Sequence[tuple[_Value, diff.RoleChange]]]:
        result: dict[names.ServerName, list[tuple[_Value, diff.RoleChange]]] = {}
        for value, changes in self._role_changes_by_value.items():
            for change in changes:
                for server in {location.server for location in change.locations}:
                    result.setdefault(server, []).append((value, change))
        return result

    @functools.cached_property
    def _role_changes_by_value(self) -> Mapping[_Value, Sequence[diff.RoleChange]]:
        result: dict[_Value, list[diff.RoleChange]] = {}
        for change in self.difference.roles:
            paths = [(one.path, index) for one in change.changes for index in _changed_list_indexes(one)]
            of_params = [path for path in paths if path[0].startswith("params.")]
            for path, index in of_params or [("", _WHOLE)]:
                result.setdefault((change.template or change.role, path, index), []).append(change)
        return result


def _changed_list_indexes(change: diff.Change) -> list[int]:
    old, new = change.old, change.new
    if not (isinstance(old, list | tuple) and isinstance(new, list | tuple)):
        return [_WHOLE]
    if len(old) == len(new):
        return [index for index, items in enumerate(zip(old, new, strict=True)) if items[0] != items[1]]
    added = [index for index, item in enumerate(new) if new.count(item) > old.count(item)]
    return added or [_SHORTENED]


def count_values_by_server(difference: diff.Difference) -> Counter[names.ServerName]:
    """Return how many values a change alters on each server. A role that starts or stops counts as one value."""
    result = Counter[names.ServerName]()
    for change in difference.roles:
        for server in {location.server for location in change.locations}:
            result[server] += sum(len(_changed_list_indexes(one)) for one in change.changes) or 1
    return result


def _has_value(active: expansion.Expanded, change: diff.RoleChange, value: _Value) -> bool:
    (_, path, index), placed = value, active.roles.get(change.role)
    if change.placed is None or placed is None or not placed.running:
        return change.placed is None and (placed is None or not placed.running)
    if not path:
        return _placement(placed) == _placement(change.placed)
    wanted, actual = (_value_at({"params": one.params}, path) for one in (change.placed, placed))
    if index != _WHOLE and isinstance(wanted, list | tuple) and isinstance(actual, list | tuple):
        if index == _SHORTENED:
            old = next(one.old for one in change.changes if one.path == path)
            return any(actual.count(item) <= wanted.count(item) < old.count(item) for item in old)
        return wanted[index] == actual[index] if len(wanted) == len(actual) else wanted[index] in actual
    return wanted == actual


def _placement(placed: expansion.PlacedRole) -> tuple[object, ...]:
    return placed.server, placed.address, placed.references


def _value_at(value: object, path: str) -> object:
    """Return the value at a dotted path, whose keys may contain dots themselves."""
    if not isinstance(value, Mapping):
        return None
    if path in value:
        return value[path]
    inner = (_value_at(value[key], path[len(key) + 1 :]) for key in value if path.startswith(f"{key}."))
    return next((found for found in inner if found is not None), None)


def _keeps_server(active: expansion.Expanded, item: diff.SiteOrServerChange) -> bool:
    version = release_labels.version(release_labels.current(active.document)) or None
    if any(change.path == "tiercast" and change.new != version for change in item.changes):
        return False
    return (item.name in active.document.servers) != (item.action == "removed")


def _role_with_dependencies(expanded: expansion.Expanded, role: names.RoleName) -> set[names.RoleName]:
    """Return a role and the roles that it needs, directly or through others: those that it refers to, starts after or
    follows, and the other instances of their standby groups.
    """
    found, unread = {role}, [role]
    while unread:
        if (placed := expanded.roles.get(unread.pop())) is not None:
            earlier = placed.params.get("start_after")
            needed = {
                *map(references.role_of, placed.references),
                *map(names.RoleName, earlier if isinstance(earlier, list | tuple) else ()),
                *([names.RoleName(placed.followed)] if placed.followed else ()),
                *(instance.name for instance in active_references.standby_instances(expanded, placed)),
            }
            unread += needed - found
            found |= needed
    return found


class _ScopeCache(dict[tuple[str, str], Scope]):
    """The scopes of the active revision and of the unfinished releases, by the digests of their two documents."""


def cache_differences(ctx: context.RequestContext, differences: Mapping[int, diff.Difference]) -> None:
    """Keep the differences of newly committed revisions, and forget the scopes that are no longer needed."""
    known, state = ctx.component(_ScopeCache), ctx.root.state
    for revision, difference in differences.items():
        known[_key(state, revision)] = Scope(difference)
    needed = {state.version.revision, *(one.own_revision for one in state.unfinished_releases)}
    needed.update(
        tracks.context_for_track(ctx, name).state.last_change.revision for name in tracks.application_names(state)
    )
    for key in known.keys() - {_key(state, revision) for revision in needed & state.records.keys()}:
        del known[key]


def _key(state: mic_state.State, revision: int) -> tuple[str, str]:
    return state.records[revision].parent, state.records[revision].digest


async def of_revision(ctx: context.RequestContext, revision: int) -> Scope | None:
    """Return the scope of a committed revision, or None if its document or that of its parent is not stored. In the
    view of a track, the scope covers only the track's applications.
    """
    state, known = ctx.state, ctx.component(_ScopeCache)
    if revision not in state.records:
        return None
    if (scope := known.get(key := _key(state, revision))) is None:
        before = await ctx.document(rollout_history.previous_revision(ctx, revision))
        after = None if before is None else await ctx.document(revision)
        if before is None or after is None:
            return None
        scope = known[key] = Scope(
            await plan.run_in_thread_if_large(state, diff.difference, before, after, ctx.catalogue)
        )
    return scope.of_applications(ctx.applications, *await _documents(ctx, revision)) if ctx.applications else scope


async def _documents(ctx: context.RequestContext, revision: int) -> Sequence[model.Document]:
    """Return the documents that assign the roles of a revision to applications. The active one suffices, unless a
    release adds or removes a whole template.
    """
    active, known = ctx.state.document, ctx.component(_ScopeCache)[_key(ctx.state, revision)]
    if known.has_part(ctx.applications) or all(
        one.template in active.templates for one in known.difference.roles if one.template
    ):
        return (active,)
    found = [await ctx.document(number) for number in (rollout_history.previous_revision(ctx, revision), revision)]
    return (*filter(None, found), active)
