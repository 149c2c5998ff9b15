"""Checks what a change does to the data of stateful roles (rules D14 and D15). The module is pure.

A *data set* is the data of a standby set, or of a stateful role without standbys. Each instance has one copy. A data
set continues in the new document through the instances that keep their server and their identity. It must not be
combined with another set, be split, or be replaced by instances that never had its data.

A change is rejected only for what the documents declare. Weaker evidence, such as an equal port, gives a warning.

Which copy is current can change until a server starts the revision, so the server checks that itself; see
`failover.departures`.
"""

import collections
import re
from collections.abc import Collection, Iterable, Iterator, Mapping

import msgspec

from tiercast.common import wording
from tiercast_core import names, role
from tiercast_core.document import (
    active_references,
    document_pair,
    expansion,
    identities,
    model,
    references,
    standby,
    topology,
)
from tiercast_core.document.rules import change_rules

States = Mapping[tuple[names.ServerName, names.RoleName], str]
"""The state of each reachable instance of a standby set, such as `active` or `synced`, by server and role."""
_Role = expansion.PlacedRole
_Obstacle = change_rules.Obstacle
RULES = frozenset({"D14", "D15"})
_DIRECTORIES = ("data_directory", "directory")
_PATH = re.compile(r"(?:\{state\}|(?<![\w:/}]))/[\w./{}-]*")
_NOT_DATA = (".log", ".pid", ".sock", ".lock")


class _RunningUserRoles(msgspec.Struct, frozen=True):
    """The running roles of one document, other than Tiercast's own."""

    roles: Mapping[standby.Instance, _Role]
    """The roles by server and identity."""
    sets: Mapping[str, list[_Role]]
    """The roles by the identity of their standby set. A role without standbys forms its own set."""


def data_loss_obstacles(rule_input: document_pair.ChangeRuleInput, states: States | None = None) -> Iterator[_Obstacle]:
    """Yield what endangers data in a change."""
    changed = model.changed_names(rule_input.old.roles, rule_input.new.roles)
    roles = (one.roles[name] for name in changed for one in (rule_input.old, rule_input.new) if name in one.roles)
    if not any(_has_data(rule_input, one) or expansion.IDENTITY in one.params for one in _distinct_by_params(roles)):
        return
    old, new = _running_user_roles(rule_input.old), _running_user_roles(rule_input.new)
    yield from _duplicate_identity_obstacles(rule_input.new)
    yield from _merge_obstacles(old, new)
    fresh = _new_sets(old, new)
    for members in old.sets.values():
        if changed.isdisjoint(one.name for one in members) or not _has_data(rule_input, members[0]):
            continue
        successors = [new.roles[_key(one)] for one in members if _key(one) in new.roles]
        if not successors:
            yield from _check_replaced(rule_input, members, fresh)
        elif len(set(map(_set_of, successors))) > 1:
            if not _is_dissolved(rule_input.old, members, successors):
                yield _split_obstacle(members, successors)
        elif states is not None:
            yield from _check_standby_handover(members, successors, states)
        for before in members:
            if (after := new.roles.get(_key(before))) is not None:
                yield from _check_renamed(rule_input, before, after)


def document_obstacles(
    old: expansion.Expanded, new: expansion.Expanded, catalogue: role.Catalogue
) -> Iterator[_Obstacle]:
    """Yield what endangers data in a change, as far as the two documents show it."""
    return data_loss_obstacles(_pair(old, new, catalogue))


def started_sets(old: expansion.Expanded, new: expansion.Expanded) -> list[list[_Role]]:
    """Return the data sets of stateful programs that a change starts, each as the list of its instances."""
    changed = model.changed_names(old.roles, new.roles) & new.roles.keys()
    roles = (new.roles[name] for name in changed if name not in old.roles or not old.roles[name].running)
    if not any(map(identities.is_stateful, roles)):
        return []
    return [
        one for one in _new_sets(_running_user_roles(old), _running_user_roles(new)) if identities.is_stateful(one[0])
    ]


def instances_by_member(
    expanded: expansion.Expanded,
) -> Mapping[standby.Instance, frozenset[standby.Instance]]:
    """Return all instances of the data set to which each running program belongs."""
    sets = (frozenset(map(_key, members)) for members in _running_user_roles(expanded).sets.values())
    return {instance: instances for instances in sets for instance in instances}


def describe_data_risk_on(server: names.ServerName, old: expansion.Expanded, new: expansion.Expanded) -> str:
    """Return what endangers the data on one server in a change that the coordinator has not planned, or an empty
    string.
    """
    rule_input, sets = _pair(old, new, {}), _running_user_roles(old).sets
    found = [
        (one.rule, one.message)
        for one in data_loss_obstacles(rule_input)
        if one.forbids and server in (one.concerns or ())
    ]
    found += [
        ("D4", f"{before.name} would move from {before.server} to {after.server} without its data")
        for before, after in document_pair.moved_roles(rule_input)
        if server in {before.server, after.server}
        and identities.is_stateful(before)
        and not any(standby.role_of(new, _key(one)) for one in sets[_set_of(before)])
    ]
    return next((f"{message} (rule {rule})" for rule, message in found if rule not in new.document.overrides), "")


def warnings(old: expansion.Expanded, new: expansion.Expanded) -> Iterator[str]:
    """Yield a warning for each standby set that is dissolved, or whose instances get another directory for
    their data.
    """
    for standby_group in standby.groups_by_identity(old).values() if expansion.has_parameter(old, "standby") else ():
        pairs = [(standby.role_of(old, one), standby.role_of(new, one)) for one in standby_group.instances]
        successors = [after for _before, after in pairs if after]
        if successors[1:] and _is_dissolved(old, [before for before, _after in pairs if before], successors):
            yield (
                f"{_format_roles(successors)} will no longer form a group, so each will accept writes "
                "to its own copy of the data"
            )
        for key in _DIRECTORIES:
            if moved := [
                after for before, after in pairs if before and after and _changed_data_parameter(before, after) == key
            ]:
                yield (
                    f"the `{key}` of {_format_roles(moved)} changes. An instance whose new directory is empty has no "
                    "data until it has synced with the active instance, so change the standbys first, for example "
                    "with `--stages 1,rest`"
                )


def no_longer_stateful_warnings(old: expansion.Expanded, new: expansion.Expanded) -> Iterator[str]:
    """Yield a warning if programs stop being stateful, because no rule guards their data in later changes."""
    changed = model.changed_names(old.roles, new.roles)
    before, after = ([one.roles[name] for name in changed if name in one.roles] for one in (old, new))
    stateful = {one.identity for one in before if identities.is_stateful(one)}
    if roles := [one for one in after if one.identity in stateful and not identities.is_stateful(one)]:
        yield (
            f"{_format_roles(roles)} will no longer be stateful, so a later change can move or replace "
            f"{'them' if roles[1:] else 'it'} without the data; set `stateful: true` to prevent that"
        )


def incomplete_groups(old: model.Document, new: model.Document, goal: model.Document) -> list[str]:
    """Return the groups of `goal` for which `new` starts an instance before the group is formed. Such an instance would
    become active, without data, beside the running one.
    """
    if not expansion.has_parameter(expansion.expand(goal), "standby"):
        return []
    before, after, final = (_running_user_roles(expansion.expand(one)) for one in (old, new, goal))
    return [
        _title(members)
        for members in final.sets.values()
        for running in [[_key(one) for one in members if _key(one) in after.roles]]
        if len({_set_of(after.roles[one]) for one in running}) > 1 and any(one not in before.roles for one in running)
    ]


def _pair(old: expansion.Expanded, new: expansion.Expanded, catalogue: role.Catalogue) -> document_pair.ChangeRuleInput:
    places = (topology.site_by_server(one.document) for one in (old, new))
    renamed = identities.renamed_sites(old, new)
    return document_pair.ChangeRuleInput(
        old, new, next(places), next(places), renamed, catalogue, frozenset(), None, {}, {}
    )


def _new_sets(old: _RunningUserRoles, new: _RunningUserRoles) -> list[list[_Role]]:
    return [members for members in new.sets.values() if not any(_key(one) in old.roles for one in members)]


def _running_user_roles(expanded: expansion.Expanded) -> _RunningUserRoles:
    running = (one for kind, roles in expanded.by_type.items() if kind not in model.CORE_TYPES for one in roles)
    roles, sets = {_key(one): one for one in (*running, *expanded.seconds)}, collections.defaultdict(list)
    for placed in roles.values():
        sets[_set_of(placed)].append(placed)
    return _RunningUserRoles(roles, sets)


def _key(placed: _Role) -> standby.Instance:
    assert placed.server is not None
    return standby.Instance(placed.server, placed.identity)


def _set_of(placed: _Role) -> str:
    return standby.identity_of(placed) if placed.lease else placed.identity


def _distinct_by_params(roles: Iterable[_Role]) -> Iterable[_Role]:
    return {(id(one.params), one.type): one for one in roles}.values()


def _has_data(rule_input: document_pair.ChangeRuleInput, placed: _Role) -> bool:
    if placed.type in references.PROGRAMS:
        return identities.is_stateful(placed)
    return placed.type not in model.CORE_TYPES and document_pair.is_stateful(rule_input.catalogue, placed)


def _duplicate_identity_obstacles(new: expansion.Expanded) -> Iterator[_Obstacle]:
    owners: dict[str, _Role] = {}
    for placed in expansion.programs(new) if expansion.has_parameter(new, expansion.IDENTITY) else ():
        if (other := owners.setdefault(placed.identity, placed)) is not placed:
            message = f"{other.name} and {placed.name} would both have the identity {placed.identity}"
            step = (
                "keep `identity` only in the role that has the data, or give the other role an unused `identity`;"
                ' in a template, include `{site}` in the value, or write `identity: "{role}"` for a new program'
            )
            yield _Obstacle("D15", f"identity {placed.identity}", message, (step,), lifted=False)


def _merge_obstacles(old: _RunningUserRoles, new: _RunningUserRoles) -> Iterator[_Obstacle]:
    for members in new.sets.values():
        running = [one for one in members if _key(one) in old.roles] if members[1:] else []
        if len({_set_of(old.roles[_key(one)]) for one in running}) > 1:
            yield _Obstacle(
                "D14",
                _title(members),
                f"{_format_roles(running)} would form the group {_title(members)}, but they have not been replicating "
                "each other's data; only one of them would stay active, and the data of the others would be replaced",
                (
                    "set `enabled: false` for the roles whose data may be replaced, and apply",
                    "then apply this document; the role that kept running becomes the active instance",
                ),
                concerns=_servers(running),
            )


def _is_dissolved(old: expansion.Expanded, members: list[_Role], successors: list[_Role]) -> bool:
    """Return whether a group that no program follows becomes independent roles. That takes the removal of both `group`
    and `standby` from every role, so it is not an oversight, and it sends no program to a stale copy.
    """
    if not all(one.group for one in members) or any(one.group or one.lease for one in successors):
        return False
    users = (*expansion.programs(old), *old.seconds)
    return not any(_set_of(members[0]) in active_references.referenced_sets(old, one) for one in users)


def _split_obstacle(members: list[_Role], successors: list[_Role]) -> _Obstacle:
    return _Obstacle(
        "D14",
        _title(members),
        f"{_format_roles(successors)} would no longer form the group {_title(members)}, so each would accept writes "
        "to its own copy of the data",
        (
            "remove all but one of these roles, or set `enabled: false` for them, and apply",
            "then apply this document if you want independent copies",
        ),
        concerns=_servers(successors),
    )


def _check_replaced(
    rule_input: document_pair.ChangeRuleInput, members: list[_Role], fresh: list[list[_Role]]
) -> Iterator[_Obstacle]:
    """Check a data set of which no copy remains. Removing a data set leaves its data on the servers, and is allowed
    unless other instances take its place.
    """
    lost, known = members[0], {one.identity: one for one in members}
    for successors in fresh:
        if moved := [one for one in successors if one.identity in known]:
            for placed in (one for one in moved if one.name != known[one.identity].name):  # the others break rule D4
                before = known[placed.identity]
                message = (
                    f"{before.name} would be renamed to {placed.name} and move from {before.server} to "
                    f"{placed.server} without its data"
                )
                steps: change_rules.Steps = (
                    f"keep the role on {before.server} while you rename it, and apply",
                    "then apply this document",
                )
                yield _Obstacle("D15", before.name, message, steps, concerns=_servers((before, placed)))
            continue
        is_stated = all(one.params.get(expansion.IDENTITY) == one.name for one in successors)
        pairs = [(old, new) for old in members for new in successors if _resembles(rule_input, old, new)]
        if is_stated or not pairs:
            continue
        staying = [one for one in members if one.server in rule_input.new_places]
        message = f"{_format_roles(successors)} would start without the data of {_format_roles(members)}"
        steps = _steps_to_declare_successor(rule_input, lost, successors)
        forbids = any(_is_declared_successor(rule_input, *one) for one in pairs)
        yield _Obstacle(
            "D15",
            _title(members),
            message if forbids else f"{message}; {steps[0]}",
            steps,
            forbids=forbids,
            concerns=_servers((*staying, *successors)),
        )
        if forbids:
            return


def _resembles(rule_input: document_pair.ChangeRuleInput, old: _Role, new: _Role) -> bool:
    """Return whether anything suggests that a new role is meant to continue the work of a removed role."""
    if old.type != new.type:
        return False
    if _has_same_name_or_set(old, new):
        return True
    assert old.site is not None
    is_new_site = old.site not in rule_input.new.document.sites and new.site not in rule_input.old.document.sites
    if rule_input.renamed.get(old.site, old.site) != new.site and not (is_new_site and old.address == new.address):
        return False
    port = references.port(old.type, old.params)
    return (
        _shares_template(rule_input, old, new)
        or (_has_data(rule_input, new) and _executable(old) == _executable(new))
        or (_has_data(rule_input, new) and port is not None and port == references.port(new.type, new.params))
    )


def _is_declared_successor(rule_input: document_pair.ChangeRuleInput, old: _Role, new: _Role) -> bool:
    """Return whether the documents declare that two roles that resemble each other run the same program for the same
    site.
    """
    if _has_same_name_or_set(old, new):
        return True
    assert old.site is not None
    if rule_input.renamed.get(old.site, old.site) != new.site:
        # `--allow-removals` confirms that one site is closed, but cannot say which of several.
        closed = rule_input.old.document.sites.keys() - rule_input.new.document.sites.keys() - rule_input.renamed.keys()
        servers = (one for site in closed for one in rule_input.old.document.structure.get(site, ()))
        if sum(old.address in rule_input.old.document.servers[one].interfaces.values() for one in servers) < 2:
            return False
    if not _shares_template(rule_input, old, new):
        return _program_parameters(old) == _program_parameters(new)
    own = (rule_input.old.document.roles[old.name].params, rule_input.new.document.roles[new.name].params)
    return old.params.get("command") == new.params.get("command") or not any("command" in one for one in own)


def _has_same_name_or_set(old: _Role, new: _Role) -> bool:
    return old.name == new.name or bool(old.lease and _set_of(old) == _set_of(new))


def _shares_template(rule_input: document_pair.ChangeRuleInput, old: _Role, new: _Role) -> bool:
    template = rule_input.old.document.roles[old.name].like
    return template is not None and template == rule_input.new.document.roles[new.name].like


def _program_parameters(placed: _Role) -> list[object]:
    """Return the parameters that say which program a role runs."""
    return [placed.params.get(name) for name in ("command", "directory", "files", "artifacts")]


def _executable(placed: _Role) -> object:
    command = placed.params.get("command")
    return command[0] if isinstance(command, list | tuple) and command else None


def _steps_to_declare_successor(
    rule_input: document_pair.ChangeRuleInput, lost: _Role, successors: list[_Role]
) -> change_rules.Steps:
    new = next((one for one in successors if one.server == lost.server), successors[0])
    if lost.site not in rule_input.new.document.sites and lost.site not in rule_input.renamed:
        keeping = f"if the site {new.site} is the former {lost.site}, add `former: [{lost.site}]` to it"
    elif lost.type not in references.PROGRAMS:
        keeping = f"to keep the data, keep the name {lost.name} and the server {lost.server}"
    elif new.server == lost.server:
        keeping = f"if {new.name} is the former {lost.name}, add `identity: {lost.identity}` to its params"
    else:
        keeping = (
            f"to keep the data, keep {lost.name} on {lost.server}, add {new.name} as its standby, and remove "
            f"{lost.name} once the group is protected"
        )
    if lost.type not in references.PROGRAMS:
        return keeping, f"or, to give the data up, remove {lost.name} in a change of its own first"
    return (
        keeping,
        f"or, to give the data up, set `identity` to the role's own name in the params of {_format_roles(successors)}",
    )


def _check_standby_handover(members: list[_Role], successors: list[_Role], states: States) -> Iterator[_Obstacle]:
    """Check a standby set of whose instances only `successors` remain."""
    remaining = set(map(_key, successors))
    state = {_key(one): states.get((_key(one).server, one.name), "") for one in members}
    active = next((one for one in members if state[_key(one)] == "active"), None)
    leaving = [one for one in members if _key(one) not in remaining and active in (None, one)]
    if not leaving:
        return
    title, is_synced = _title(members), any(state[one] == "synced" for one in remaining)
    if not all(one.second for one in leaving):  # the last step of a move has waited for its handover
        condition = "" if is_synced else " once that instance is synced"
        message = (
            f"{_format_roles(leaving)} stops{' and, if it is active,' if active is None else ' and'} hands over to "
            f"{_format_roles(successors)}{condition}"
        )
        yield _Obstacle("D15", title, message, (), forbids=False)


def _check_renamed(rule_input: document_pair.ChangeRuleInput, old: _Role, new: _Role) -> Iterator[_Obstacle]:
    """Check that a role still finds its data after the role or its site has been renamed."""
    if (old.name, old.site) == (new.name, new.site):
        return
    for path in _paths_changed_by_rename(rule_input, old, new):
        forbids = _declares_data_at(old, path)
        message = (
            f"{new.name} would no longer find {'its files' if forbids else 'what it wrote earlier'}, because the path "
            f"{path} depends on a name that changes"
        )
        steps = (f"write the path with the old name, or relative to {{state}}, in the params of {new.name}",)
        yield _Obstacle("D15", f"path of {old.name}", message, steps, forbids=forbids, concerns=_servers([old]))


def _declares_data_at(placed: _Role, path: str) -> bool:
    """Return whether a role declares that its data is at a path. Without `data_directory`, the data is in the role's
    working directory or in its state directory.
    """
    if declared := placed.params.get("data_directory"):
        return path in _PATH.findall(str(declared))
    is_in_state = path.startswith("{state}") and not path.endswith(_NOT_DATA)
    return is_in_state or path in _PATH.findall(str(placed.params.get("directory", "")))


def _paths_changed_by_rename(rule_input: document_pair.ChangeRuleInput, old: _Role, new: _Role) -> Iterator[str]:
    """Yield the paths in the old parameters that become other paths through the rename."""
    changing = [
        word for word, is_same in (("{role}", old.name == new.name), ("{site}", old.site == new.site)) if not is_same
    ]
    before, after = _paths(old), _paths(new)
    for path in sorted(before):
        if path in after and any(word in path for word in changing):
            yield path
        if path not in after and not after.isdisjoint(identities.renamed_variants(path, old, new, rule_input.renamed)):
            yield path


def _paths(placed: _Role) -> set[str]:
    texts = [text for _path, text in references.referencing_strings(placed.params)]
    texts += [str(placed.params.get(name, "")) for name in _DIRECTORIES]
    return {path for text in texts for path in _PATH.findall(text)}


def _changed_data_parameter(old: _Role, new: _Role) -> str:
    """Return the parameter whose change may separate an instance from its data, or an empty string."""
    key = "data_directory" if old.params.get("data_directory") and new.params.get("data_directory") else "directory"
    paths = {str(one.params.get(key, "")) for one in (old, new)}
    is_path = key == "data_directory" or any(path.startswith("/") for path in paths)
    return key if is_path and len(paths) > 1 else ""


def _servers(roles: Iterable[_Role]) -> frozenset[names.ServerName]:
    return frozenset(_key(one).server for one in roles)


def _title(members: list[_Role]) -> str:
    return standby.display_name(members[0].contest) or members[0].name


def _format_roles(roles: Collection[_Role]) -> str:
    return wording.listing(sorted(f"{one.name} on {one.server}" for one in roles))
