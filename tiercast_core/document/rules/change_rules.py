"""Implements the change rules D1 to D12; the module `versions` has rule D13, and `data_sets` has
rules D14 and D15.

The rules check whether a new document can safely replace a running document in a single step. Each reason
against the change is an `Obstacle`.

Each rule is a function of a `document_pair.ChangeRuleInput`, so its result depends only on the two documents and the
given state of the system. The module `transition` applies overrides and decides whether the change is allowed.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Literal, get_args

import msgspec

from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import (
    admin_access,
    core_params,
    document_pair,
    expansion,
    model,
    networks,
    old_addresses,
    references,
    standby,
    taken_addresses,
)

Rule = Literal["D1", "D2", "D3", "D4", "D5", "D6", "D7", "D8", "D9", "D10", "D11", "D12", "D13", "D14", "D15"]
RULES: tuple[Rule, ...] = get_args(Rule)
NOT_OVERRIDABLE: frozenset[str] = frozenset({"D8", "D13"})
BY_ABSENCE: frozenset[str] = frozenset({"D9", "D10", "D12"})
"""The rules that depend on which servers are offline."""

Steps = tuple[str, ...]

IN_STEPS: Steps = (
    (
        "`tiercast apply` makes this change in steps (a migration) if no other rule rejects it; --prepare cannot be "
        "used for a migration"
    ),
)
"""The advice that is shown if a rejected change can be made as a migration instead."""


class Obstacle(msgspec.Struct, frozen=True):
    """A reason why a change cannot be made in one step, together with the manual steps that resolve it.
    tests/soak/refusals.py runs those steps.
    """

    rule: Rule
    subject: str
    """The role, server or site that is affected. The rule and the subject together identify an obstacle."""
    message: str
    steps: Steps
    forbids: bool = True
    """Whether the obstacle forbids the change. If not, the obstacle is only a warning."""
    held_by: tuple[names.ServerName, ...] = ()
    """If the obstacle concerns an older document than the active one, the servers that still have that document."""
    lifted: bool = True
    """Whether the obstacle can be bypassed by overriding its rule."""
    concerns: frozenset[names.ServerName] | None = None
    """The only servers for which it matters whether they still have the older document, or None for all servers."""


def obstacles(rule_input: document_pair.ChangeRuleInput) -> Iterator[Obstacle]:
    """Check a change against the change rules, and yield every violation and warning in the order of the rules."""
    for rule in _CHECKS:
        yield from rule(rule_input)


def _mic_servers(rule_input: document_pair.ChangeRuleInput) -> Iterator[Obstacle]:
    if document_pair.has_master_moved(rule_input):
        return
    old, new = document_pair.servers_of_mic(rule_input.old), document_pair.servers_of_mic(rule_input.new)
    if old == new or not old or (rule_input.members is not None and new == tuple(sorted(rule_input.members))):
        return
    yield Obstacle(
        "D1",
        "mic",
        f"the coordinator would move from {_format_list(old)} to {_format_list(new)}, but the store's members would "
        "not move with it",
        IN_STEPS,
    )


def _mic_without_store(rule_input: document_pair.ChangeRuleInput) -> Iterator[Obstacle]:
    """Reject a change if the coordinator's new servers would not include a majority of the store's members. Without
    that majority, no coordinator could become the leader, and the coordinator could not be moved again.
    """
    old, new = document_pair.servers_of_mic(rule_input.old), document_pair.servers_of_mic(rule_input.new)
    members = rule_input.members
    if members is None or old == new or not old or 2 * len(members.intersection(new)) > len(members):
        return
    yield Obstacle(
        "D1",
        "store",
        f"the coordinator would run on {_format_list(new)} without the store, which is on {_format_list(members)}, so "
        "the coordinator could not start; an override does not allow this change",
        IN_STEPS,
        lifted=False,
    )


def _mic_site(rule_input: document_pair.ChangeRuleInput) -> Iterator[Obstacle]:
    if not document_pair.has_master_moved(rule_input):
        return
    if rule_input.stepping and rule_input.members == frozenset(document_pair.servers_of_mic(rule_input.new)):
        return  # the store moves too, and an offline server finds the coordinator through other servers (D9)
    old, new = document_pair.master_site(rule_input.old), document_pair.master_site(rule_input.new)
    yield Obstacle(
        "D2",
        "mic",
        f"the master site would move from {old!r} to {new!r}, and offline servers would keep "
        "connecting to the old site",
        IN_STEPS,
    )


def _check_address_exchange(
    rule_input: document_pair.ChangeRuleInput, servers: Sequence[names.ServerName]
) -> Iterator[Obstacle]:
    if servers:
        yield Obstacle(
            "D3",
            ", ".join(servers),
            f"{', '.join(servers)} would exchange their addresses, so each would have to wait for "
            "another to release its address",
            (f"give {servers[0]} an unused address, and apply", "then apply this document"),
            concerns=_possible_client_servers(rule_input, *servers),
        )


def _possible_client_servers(
    rule_input: document_pair.ChangeRuleInput, *servers: names.ServerName
) -> frozenset[names.ServerName] | None:
    return networks.possible_client_servers(rule_input.old.document, servers)


def _addresses(rule_input: document_pair.ChangeRuleInput) -> Iterator[Obstacle]:
    exchanged = taken_addresses.cyclic_waiters(
        taken_addresses.takeover_dependencies(rule_input.old.document, rule_input.new.document)
    )
    yield from _check_address_exchange(rule_input, sorted(exchanged))
    changed = model.changed_names(rule_input.old.document.servers, rule_input.new.document.servers)
    for name in sorted((changed & rule_input.old_places.keys() & rule_input.new_places.keys()) - exchanged):
        old, new = rule_input.old.document.servers[name], rule_input.new.document.servers[name]
        if old.interfaces == new.interfaces and old.control == new.control:
            continue
        moved = {
            alias: (address, new.interfaces[alias])
            for alias, address in old.interfaces.items()
            if new.interfaces.get(alias, address) != address
        }
        control = (expansion.control_address(old), expansion.control_address(new))
        if control[0] != control[1]:
            moved.setdefault(expansion.control_interface(new), control)
        still_served = (
            {address for addresses in new.former.values() for address in addresses} if rule_input.stepping else ()
        )
        for alias, (before, after) in sorted(moved.items()):
            if before in still_served or model.AUTO in {before, after}:  # no server connects to `auto`
                continue
            yield msgspec.structs.replace(
                _address(name, alias, before, after), concerns=_possible_client_servers(rule_input, name)
            )


def _address(name: names.ServerName, alias: str, before: str, after: str) -> Obstacle:
    return Obstacle(
        "D3",
        f"{name}.{alias}",
        f"the address of {name} ({alias}) would change from {before} to {after}; other servers still connect to the "
        f"old address, and the worker processes of {name} would restart",
        (f"configure both addresses on the machine {name} until the change is complete", *IN_STEPS),
    )


def _old_addresses(rule_input: document_pair.ChangeRuleInput) -> Iterator[Obstacle]:
    for left in old_addresses.find_stale(rule_input.old, rule_input.new):
        reference = "{address}" if left.role == left.moved else f"{{address:{left.moved}}}"
        yield Obstacle(
            "D3",
            f"{left.role} {left.address}",
            f"the parameters of {left.role} contain {left.address}, where {left.moved} would no longer listen; write "
            f"{reference} instead, so that the address is updated when the role moves",
            (),
            forbids=False,
        )


def _stateful_moves(rule_input: document_pair.ChangeRuleInput) -> Iterator[Obstacle]:
    for old, new in document_pair.moved_roles(rule_input):
        if old.type == core_params.MIC or not document_pair.needs_its_data(rule_input.catalogue, old, new):
            continue
        if document_pair.is_replaced_in_place(rule_input, new) or document_pair.moves_to_standby(old, new):
            continue
        message = (
            f"{old.name} is stateful ({old.type}) and would move from {old.server} to {new.server} without its data"
        )
        if old.type in core_params.MIRRORS or "standby" in new.params:
            yield Obstacle("D4", old.name, message, IN_STEPS)
            continue
        steps: Steps = (
            (
                f"add a second {old.type} role with another name on {new.server}, keep {old.name} on "
                f"{old.server}, and apply"
            ),
            f"copy the data of {old.name} to the new role",
            f"then remove {old.name}, and apply",
        )
        if old.type == references.PROCESS:
            advice = (
                f"give {old.name} the commands `standby`, `synced` and `promote`, so that `tiercast apply` can move "
                "it with its data"
            )
            steps = (advice, f"or {steps[0]}", *steps[1:])
            if standby.implies_data(old.params):
                steps += ("or set `stateful: false` if the data may stay behind",)
        yield Obstacle("D4", old.name, message, steps)


def _site_names(rule_input: document_pair.ChangeRuleInput) -> Iterator[Obstacle]:
    for old, new in sorted(rule_input.renamed.items()):
        if old in rule_input.new.document.sites[new].former:
            continue
        yield Obstacle(
            "D5",
            old,
            f"the site {old!r} would be renamed to {new!r}, but offline servers know only the old name",
            IN_STEPS,
            concerns=frozenset(rule_input.old.document.structure.get(old, ())),
        )


def _ids(rule_input: document_pair.ChangeRuleInput) -> Iterator[Obstacle]:
    old_roles, new_roles = rule_input.old.document.roles, rule_input.new.document.roles
    for name in sorted(model.replaced_names(old_roles, new_roles) & old_roles.keys() & new_roles.keys()):
        before, after = old_roles[name].id, new_roles[name].id
        if before in {None, after}:
            continue
        yield Obstacle(
            "D6",
            name,
            f"the id of {name} would change from {before} to {'none' if after is None else after}, but "
            "an id is permanent",
            (
                f"keep `id: {before}`",
                "or rename the role as well, and apply",
            ),
        )


def _entities(rule_input: document_pair.ChangeRuleInput) -> Iterator[Obstacle]:
    for name, entities in sorted(rule_input.attached.items()):
        old, new = rule_input.old.roles.get(name), rule_input.new.roles.get(name)
        if not entities or old is None or not old.running:
            continue
        if new is not None and new.running and new.server == old.server:
            continue
        where = f"move to {new.server}" if new is not None and new.running else "stop"
        yield Obstacle(
            "D7",
            name,
            f"{name} would {where}, but {_format_list(entities)} "
            f"{'is' if len(entities) == 1 else 'are'} attached to it",
            (
                "attach each entity to another role: tiercast domains attach NAME --domain DOMAIN --role ROLE",
                "then apply this document",
            ),
        )


def _inhabited_domains(rule_input: document_pair.ChangeRuleInput) -> Iterator[Obstacle]:
    for domain in sorted(rule_input.old.document.domains.keys() - rule_input.new.document.domains.keys()):
        contents = rule_input.inhabited.get(domain)
        if not contents or domain == rule_input.old.document.general.master_domain:
            continue
        yield Obstacle(
            "D11",
            domain,
            f"the domain {domain} would be removed although it contains {contents}; its users could no longer log in",
            (
                f"export a copy: tiercast domains export {domain} -o FILE",
                (
                    f"remove its users and entities: tiercast admin remove NAME --domain {domain}, tiercast domains "
                    f"detach NAME --domain {domain}"
                ),
                f"delete its keys and their histories: tiercast kv del --purge --prefix @{domain}/",
                "then apply this document",
            ),
        )


def _master_domain(rule_input: document_pair.ChangeRuleInput) -> Iterator[Obstacle]:
    old = rule_input.old.document.general.master_domain
    new = rule_input.new.document.general.master_domain
    if old != new:
        yield Obstacle(
            "D8",
            "master_domain",
            f"the master domain would be renamed from {old!r} to {new!r}, but its name is permanent, "
            "even with an override",
            (f"keep `master_domain: {old}`; you can change the domain's fqdn and description",),
        )


def _other_site(rule_input: document_pair.ChangeRuleInput) -> Iterator[Obstacle]:
    servers = (
        rule_input.old_places
        if rule_input.renamed
        else model.changed_names(rule_input.old_places, rule_input.new_places)
    )
    for name in sorted(name for name in servers if name in rule_input.old_places and name in rule_input.new_places):
        old, new = rule_input.old_places[name], rule_input.new_places[name]
        if rule_input.renamed.get(old, old) == new:
            continue
        yield Obstacle(
            "D9",
            name,
            f"the server {name} would move from the site {old!r} to {new!r} and lose the connection to its site relay",
            IN_STEPS,
        )


def _last_ic(rule_input: document_pair.ChangeRuleInput) -> Iterator[Obstacle]:
    old, new = document_pair.sites_with_ic(rule_input.old), document_pair.sites_with_ic(rule_input.new)
    staying = set(rule_input.new_places.values())
    for site in sorted(old):
        now = rule_input.renamed.get(site, site)
        if now in new or now not in staying:
            continue
        yield Obstacle(
            "D9",
            site,
            f"the last site relay of {site!r} would be removed, although the site still has "
            f"{_format_list(document_pair.servers_on(rule_input.new_places, now))}",
            (f"keep a role of type ic on the site {site!r}",),
        )


def _may_run_twice(rule_input: document_pair.ChangeRuleInput) -> Iterator[Obstacle]:
    for old, new in document_pair.moved_roles(rule_input):
        if old.server not in rule_input.silent or document_pair.is_replaced_in_place(rule_input, new):
            continue
        if document_pair.moves_to_standby(old, new):
            message = (
                f"{old.name} remains a standby on {new.server} until {old.server} reconnects, because the role may "
                f"still be active on {old.server}"
            )
            yield Obstacle("D10", old.name, message, (), forbids=False)
            continue
        if old.type in core_params.MIRRORS:
            steps: Steps = (
                *IN_STEPS,
                f"if {old.server} is permanently lost, add `--strand {old.server}` to continue without it",
            )
        else:
            steps = (
                f"bring {old.server} back online, then follow the steps of rule D4",
                (
                    f"or, if {old.server} and the data of {old.name} are permanently lost, override D4 and "
                    "D10 with a reason"
                ),
            )
        yield Obstacle(
            "D10",
            old.name,
            f"{old.name} would move from {old.server} to {new.server}; it may run twice, once on each server, until "
            f"{old.server} reconnects",
            steps,
            forbids=document_pair.needs_its_data(rule_input.catalogue, old, new),
        )


def _admin_lockout(rule_input: document_pair.ChangeRuleInput) -> Iterator[Obstacle]:
    lost = admin_access.find_lockout(rule_input)
    if lost is not None:
        assert rule_input.entry is not None, "`admin_access.find_lockout` reports a lockout only if `entry` is set"
        yield Obstacle("D12", "way in", lost.message, lost.steps or IN_STEPS, forbids=not rule_input.entry.local)


_CHECKS: tuple[Callable[[document_pair.ChangeRuleInput], Iterator[Obstacle]], ...] = (
    _mic_servers,
    _mic_without_store,
    _mic_site,
    _addresses,
    _old_addresses,
    _stateful_moves,
    _site_names,
    _ids,
    _entities,
    _master_domain,
    _inhabited_domains,
    _other_site,
    _last_ic,
    _may_run_twice,
    _admin_lockout,
)


def _format_list(items: Collection[str]) -> str:
    return wording.listing(sorted(items))
