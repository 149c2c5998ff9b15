"""Computes the plan for a change to a new document (the target). The user sees the plan before applying the change.

The target is compared with every *live* document: the active document, and every older document that a server still
has. The plan's verdict is the worst result of these comparisons. If the change violates a change rule, the change
is rejected. If that rule is overridden, the violation is only a warning.
"""

import datetime as dt
from collections.abc import Mapping, Sequence
from typing import Literal

import msgspec

from tiercast.common import endpoints, limits, wording
from tiercast_core import names, role
from tiercast_core.document import (
    core_params,
    document_pair,
    expansion,
    identities,
    model,
    networks,
    public_addresses,
    topology,
)
from tiercast_core.document.changes import (
    data_sets,
    diff,
    exec_warnings,
    key_warnings,
    removal_guard,
    returning_data,
    stop_warnings,
)
from tiercast_core.document.rules import change_rules, versions

Verdict = Literal["unchanged", "direct", "refused"]


class DocumentInUse(msgspec.Struct, frozen=True):
    """A document that at least one server currently uses. This is the active document, or an older one that a
    server has not replaced yet.
    """

    version: names.Version | None
    document: model.Document
    servers: frozenset[names.ServerName] = frozenset()
    """The servers that may still use the document, because they have not yet acknowledged that they have released
    it.
    """
    attached: Mapping[names.RoleName, tuple[str, ...]] = {}
    """The domain entities that are attached to each role of the document, for rule D7."""
    inhabited: Mapping[str, str] = {}
    """For each domain, a description of the accounts and data that it contains. Rule D11 uses it."""
    instances: data_sets.States = {}
    """The state of the instances of the document's standby groups, for rule D15."""
    pasts: tuple[returning_data.DataSetHistory, ...] = ()
    """What is known about the earlier copies of the data sets that the change starts, for rule D15."""


class Refusal(msgspec.Struct, frozen=True):
    """A rule that forbids the change, and the manual steps that resolve it."""

    rule: str
    message: str
    steps: tuple[str, ...]
    held_by: tuple[names.ServerName, ...] = ()
    """The servers that still have the older document that conflicts with the change. Empty if the change
    conflicts with the active document.
    """


class RuleWarning(msgspec.Struct, frozen=True):
    """A warning from a change rule that does not forbid the change."""

    rule: str
    message: str


NAMED = 3  # addresses in one line

Fate = Literal["will catch up", "would be stranded", "not enrolled yet"]


class AbsentServer(msgspec.Struct, frozen=True):
    """An offline server, and what the change means for it."""

    name: names.ServerName
    outcome: Fate
    why: str = ""
    """If the server would be unable to reconnect, the addresses that it would try. Otherwise, what catching up means
    for a removed server.
    """

    @property
    def description(self) -> str:
        """Describe what the change means for the server, including the reason if there is one."""
        if self.outcome == "will catch up":
            return self.why or self.outcome
        return f"{self.outcome}: {self.why}" if self.why else self.outcome


class Plan(msgspec.Struct, frozen=True):
    """The effects of a change, and whether it is allowed."""

    verdict: Verdict
    difference: diff.Difference
    """The difference from the active document."""
    refusals: tuple[Refusal, ...] = ()
    warnings: tuple[RuleWarning, ...] = ()
    absent: tuple[AbsentServer, ...] = ()
    removals: removal_guard.Removals = removal_guard.Removals()
    renames: tuple[identities.InferredRename, ...] = ()
    """The renames that the document does not state."""


class _PlanInput(msgspec.Struct, frozen=True):
    """The documents and the system state from which a plan is computed. The expanded documents are kept here so
    that each is expanded only once.
    """

    live: tuple[tuple[DocumentInUse, expansion.Expanded], ...]
    target: expansion.Expanded
    absent: frozenset[names.ServerName]
    unenrolled: frozenset[names.ServerName]
    entry: document_pair.RequestOrigin
    stepping: bool = False
    displaced: frozenset[names.ServerName] = frozenset()


_ANYWHERE = document_pair.RequestOrigin()


def plan(  # noqa: PLR0913 the state of the world, each part by name
    live: Sequence[DocumentInUse],
    target: model.Document,
    catalogue: role.Catalogue,
    *,
    absent: frozenset[names.ServerName] = frozenset(),
    unenrolled: frozenset[names.ServerName] = frozenset(),
    members: frozenset[names.ServerName] | None = None,
    today: dt.date | None = None,
    entry: document_pair.RequestOrigin = _ANYWHERE,
    older: versions.Older | None = None,
    stepping: bool = False,
    abandoned: Sequence[DocumentInUse] = (),
    skipped: Sequence[DocumentInUse] = (),
    displaced: frozenset[names.ServerName] = frozenset(),
) -> Plan:
    """Compute the plan for a change to the valid document `target`.

    - `live` lists the documents that servers currently use, starting with the active document.
    - `absent` lists the offline servers, and `unenrolled` lists the offline servers that have no identity yet.
    - `members` lists the servers that run a member of the store (rule D1).
    - `today` is the current date. Without it, overrides do not apply.
    - `entry` says how the request reached the coordinator (rule D12).
    - `older` has the last known versions of the servers that run an older version (rule D13).
    - `stepping` means that `target` is a step of a migration.
    - `abandoned` holds the documents of the offline servers that the user has chosen to skip. Those servers are not
      in `absent`.
    - `skipped` holds the older documents of all skipped servers, for which only the rules about data are checked.
    - `displaced` lists the coordinators' servers whose machines lack their address in the active document (rule D3).
    """
    expanded = expansion.expand(target)
    live_documents = tuple((item, expansion.expand(item.document)) for item in live)
    inputs = _PlanInput(live_documents, expanded, absent, unenrolled, entry, stepping, displaced)
    before = inputs.live[0][1] if live else expansion.expand(_empty_document(target))
    difference = diff.compare_expanded(before, expanded, catalogue)
    outcomes = _offline_outcomes(inputs)
    offline_outcomes = (*outcomes, *_outcomes_of_skipped(inputs, abandoned))
    lasting = tuple(RuleWarning("keys", text) for text in key_warnings.warnings(before, expanded))
    if live and target == live[0].document:
        return Plan("unchanged", difference, warnings=lasting, absent=offline_outcomes)
    restarting = {change.role for change in difference.roles if change.action is not diff.RoleAction.HOT}
    unreadable = tuple(versions.obstacles(before, expanded, catalogue, older or {}, restarting))
    obstacles = _obstacles(inputs, catalogue, members) + _stranding_obstacles(outcomes)
    obstacles += unreadable + _skipped_server_data_risks(inputs, skipped, catalogue)
    refusals, warnings = _apply_overrides(obstacles, target.overrides, today)
    warnings += lasting
    texts_by_rule = {
        "exec": exec_warnings.coordinator_exec_warnings(before, expanded),
        "standby": data_sets.warnings(before, expanded),
        "data": data_sets.no_longer_stateful_warnings(before, expanded),
        "stop": stop_warnings.long_timeout_warnings(before, difference),
    }
    warnings += tuple(RuleWarning(rule, text) for rule, texts in texts_by_rule.items() for text in texts)
    removals = removal_guard.count_removals(before.document, target, difference, catalogue)
    return Plan("refused" if refusals else "direct", difference, refusals, warnings, offline_outcomes, removals)


def plan_adoption(change: Plan) -> Plan:
    """Return the plan for a revision that a site already runs. The restored document that it replaces is older, so
    that document's instances no longer have the data, and rules D14 and D15 would protect the wrong copy.
    """
    refusals = tuple(one for one in change.refusals if one.rule not in data_sets.RULES)
    verdict: Verdict = "direct" if change.refusals and not refusals else change.verdict
    return msgspec.structs.replace(change, verdict=verdict, refusals=refusals)


def _empty_document(target: model.Document) -> model.Document:
    return model.Document(schema=target.schema, general=target.general)


def _obstacles(
    inputs: _PlanInput,
    catalogue: role.Catalogue,
    members: frozenset[names.ServerName] | None,
) -> tuple[change_rules.Obstacle, ...]:
    result: dict[tuple[str, str, bool], change_rules.Obstacle] = {}
    new_places = topology.site_by_server(inputs.target.document)
    for index, (live, expanded) in enumerate(inputs.live):
        old_places = topology.site_by_server(expanded.document)
        rule_input = document_pair.ChangeRuleInput(
            old=expanded,
            new=inputs.target,
            old_places=old_places,
            new_places=new_places,
            renamed=document_pair.renamed_sites(expanded, inputs.target, old_places, new_places),
            catalogue=catalogue,
            silent=inputs.absent - inputs.unenrolled if index == 0 else live.servers,
            members=members,
            attached=live.attached,
            inhabited=live.inhabited,
            entry=inputs.entry if index == 0 else None,
            away=inputs.absent,
            stepping=inputs.stepping,
        )
        of_data = data_sets.data_loss_obstacles(rule_input, live.instances if index == 0 else None)
        lost = _lost_addresses(inputs, expanded)
        for obstacle in (
            *(one for one in change_rules.obstacles(rule_input) if one.rule != "D3" or one.subject not in lost),
            *of_data,
            *returning_data.stale_data_obstacles(live.pasts, inputs.target),
        ):
            report = obstacle
            if index > 0:
                holders = live.servers if obstacle.concerns is None else live.servers & obstacle.concerns
                if live.servers and not holders:
                    continue
                message = _with_live_context(msgspec.structs.replace(live, servers=holders), obstacle.message)
                report = msgspec.structs.replace(obstacle, message=message, held_by=tuple(sorted(holders)))
            result.setdefault((obstacle.rule, obstacle.subject, obstacle.forbids), report)
    return tuple(result.values())


def _lost_addresses(inputs: _PlanInput, live: expansion.Expanded) -> set[str]:
    """Return the subjects of rule D3 for the coordinators that no longer listen on their address in the document
    `live`. No migration can keep such an address. The rule applies anyway unless a majority keeps its addresses.
    """
    active, servers = inputs.live[0][1].document.servers, live.document.servers
    old, new = (
        {one.server: one.address for one in topology.master_site_coordinators(it)} for it in (live, inputs.target)
    )
    if 2 * len(old.items() & new.items()) <= len(old):
        return set()
    return {
        f"{name}.{alias}"
        for name in old.keys() & new.keys() & active.keys()
        if name in inputs.displaced
        or old[name] not in expansion.listen_addresses(active[name], expansion.control_interface(active[name]))
        if old[name] != new[name]
        for alias in servers[name].interfaces
    }


def _skipped_server_data_risks(
    inputs: _PlanInput, skipped: Sequence[DocumentInUse], catalogue: role.Catalogue
) -> tuple[change_rules.Obstacle, ...]:
    """Return what endangers the data on the skipped servers, which go straight from their documents to the target."""
    return tuple(
        msgspec.structs.replace(one, message=_with_live_context(live, one.message), held_by=tuple(sorted(holders)))
        for live in skipped
        for one in data_sets.document_obstacles(expansion.expand(live.document), inputs.target, catalogue)
        if one.forbids and (holders := live.servers & (one.concerns or frozenset()))
    )


def _with_live_context(live: DocumentInUse, message: str) -> str:
    holders = wording.listing(sorted(live.servers)) or "a server"
    return f"{message} (compared with {live.version or 'an older document'}, which is still held by {holders})"


def _apply_overrides(
    items: tuple[change_rules.Obstacle, ...], overrides: Mapping[str, model.Override], today: dt.date | None
) -> tuple[tuple[Refusal, ...], tuple[RuleWarning, ...]]:
    refusals, warnings = [], []
    for obstacle in sorted(items, key=lambda item: (change_rules.RULES.index(item.rule), item.subject)):
        override = overrides.get(obstacle.rule)
        fault = _invalid_override_reason(obstacle.rule, override, today)
        if not obstacle.forbids:
            warnings.append(RuleWarning(obstacle.rule, obstacle.message))
        elif override is not None and not fault and obstacle.lifted:
            text = f"{obstacle.message}; overridden by {override.author} until {override.expires}: {override.reason}"
            warnings.append(RuleWarning(obstacle.rule, text))
        else:
            message = f"{obstacle.message}; {fault}" if fault else obstacle.message
            refusals.append(Refusal(obstacle.rule, message, obstacle.steps, obstacle.held_by))
    return tuple(refusals), tuple(warnings)


def _invalid_override_reason(rule: str, override: model.Override | None, today: dt.date | None) -> str:
    """Return why the override of a change rule is not valid, for example because it has expired. Return an empty
    string if the override is valid or if there is no override.
    """
    if override is None:
        return ""
    if rule in change_rules.NOT_OVERRIDABLE:
        return f"{rule} cannot be overridden"
    if today is None:
        return f"the override of {rule} does not apply, because the current date is not known"
    if override.expires < today:
        return f"the override of {rule} expired on {override.expires}"
    days = (override.expires - today).days
    if days > limits.OVERRIDE_DAYS:
        return f"the override of {rule} expires too late: in {days} days (limit {limits.OVERRIDE_DAYS})"
    return ""


def _offline_outcomes(inputs: _PlanInput) -> tuple[AbsentServer, ...]:
    """Work out, for each offline server, whether it will be able to reconnect after the change. This covers the
    servers in the new or the active document, and any server that still has an older document.
    """
    placed = topology.site_by_server(inputs.target.document)
    servers = set(placed)
    servers.update(*(topology.site_by_server(expanded.document) for _, expanded in inputs.live[:1]))
    servers.update(*(live.servers for live, _ in inputs.live))
    offline = sorted(inputs.absent & servers)
    if not offline:
        return ()
    listening = _listening_endpoints(inputs)
    known = [
        (
            live,
            topology.site_by_server(expanded.document),
            _ParentEndpointCache(expanded, inputs.target.document),
        )
        for live, expanded in inputs.live
    ]
    fates: list[AbsentServer] = []
    for name in offline:
        is_unenrolled = name in inputs.unenrolled
        fate = AbsentServer(name, "not enrolled yet") if is_unenrolled else _offline_outcome(name, known, listening)
        if fate.outcome == "will catch up" and name not in placed:
            fate = AbsentServer(name, fate.outcome, "is removed, and stops its roles if it reconnects")
        fates.append(fate)
    return tuple(fates)


def _outcomes_of_skipped(inputs: _PlanInput, abandoned: Sequence[DocumentInUse]) -> tuple[AbsentServer, ...]:
    result: dict[names.ServerName, AbsentServer] = {}
    for item in abandoned:  # a server may have any of its documents, so the worst outcome counts
        live = ((item, expansion.expand(item.document)),)
        for one in _offline_outcomes(msgspec.structs.replace(inputs, live=live, absent=inputs.absent | item.servers)):
            if one.name in item.servers and (one.name not in result or one.outcome == "would be stranded"):
                result[one.name] = one
    return tuple(result[name] for name in sorted(result))


_Endpoints = frozenset[tuple[str, str, int]]
"""A set of endpoints, each given as a network, an address and a port."""


class _ParentEndpointCache:
    """Looks up the addresses to which a server tries to connect under one document. The result is cached per site,
    because all servers of a site have the same parents.
    """

    def __init__(self, expanded: expansion.Expanded, target: model.Document) -> None:
        self._expanded = expanded
        self._private = networks.private_servers_for_change(expanded.document, target)
        self._by_site: dict[names.SiteName, _Endpoints] = {}

    def for_server(self, server: names.ServerName, site: names.SiteName) -> _Endpoints:
        if site not in self._by_site:
            parents = topology.parents(self._expanded, server)
            self._by_site[site] = frozenset(
                (self._private.get(parent.server, networks.ROUTED), parent.address, parent.port) for parent in parents
            )
        return self._by_site[site]


def _offline_outcome(
    name: names.ServerName,
    known: Sequence[tuple[DocumentInUse, Mapping[names.ServerName, names.SiteName], _ParentEndpointCache]],
    listening: _Endpoints,
) -> AbsentServer:
    """Work out whether an offline server will be able to reconnect after the change. The server will try the
    addresses in the last document that it received, which may be older than the active document.
    """
    documents = [item for item in known if name in item[0].servers] or list(known[:1])
    for _, sites, addresses in documents:
        if name in sites:
            parent_endpoints = addresses.for_server(name, sites[name])
            if parent_endpoints and not parent_endpoints & listening:
                return AbsentServer(name, "would be stranded", _describe_dead_endpoints(parent_endpoints))
            break
    return AbsentServer(name, "will catch up")


def _describe_dead_endpoints(parent_endpoints: _Endpoints) -> str:
    places = sorted(str(endpoints.Endpoint(address, port)) for _network, address, port in parent_endpoints)
    return f"the server would connect to {wording.listing(places, NAMED)}, where nothing listens after the change"


def _listening_endpoints(inputs: _PlanInput) -> _Endpoints:
    """Return every endpoint that will accept connections from servers once the new document is active.

    The coordinator's endpoints are included even if its server is reported as offline. This code runs in the
    coordinator, so the coordinator must be up.
    """
    expanded = inputs.target
    online = [server for server in topology.site_by_server(expanded.document) if server not in inputs.absent]
    servers = expanded.document.servers
    private = networks.private_servers(expanded.document)
    shells = {
        (private.get(server, networks.ROUTED), address, limits.PORT_SHELL)
        for server in online
        for address in expansion.listen_addresses(servers[server], expansion.control_interface(servers[server]))
    }
    mics = topology.master_site_coordinators(expanded)
    ics = (item for item in topology.services(expanded, core_params.IC) if item.server not in inputs.absent)
    services = {
        (private.get(parent.server, networks.ROUTED), address, parent.port)
        for parent in (*mics, *ics)
        if parent.role is not None
        for address in expansion.listen_addresses(servers[parent.server], expanded.roles[parent.role].interface)
    }
    places = topology.site_by_server(expanded.document)
    public = (
        parent
        for site in {places[server] for server in online if public_addresses.LABEL in servers[server].labels}
        for parent in topology.reachable_agents(expanded.document, site, None)
        if parent.server not in inputs.absent
    )
    outside = (*topology.coordinators_for_site(expanded, None), *public)
    return frozenset(shells | services | {(networks.ROUTED, one.address, one.port) for one in outside})


def _stranding_obstacles(offline_servers: tuple[AbsentServer, ...]) -> tuple[change_rules.Obstacle, ...]:
    lost = [server.name for server in offline_servers if server.outcome == "would be stranded"]
    if not lost:
        return ()
    listed = wording.listing(lost)
    return (
        change_rules.Obstacle(
            "D9",
            "stranded",
            f"{listed} would be stranded: offline now, and unable to reconnect because every known "
            "address would be gone",
            (
                f"bring {listed} back online, and wait for the active revision to arrive there",
                (
                    "or keep a server, a site relay or the coordinator at one of the known addresses until the offline "
                    "servers have received the active revision"
                ),
                f"or accept that the server will not reconnect automatically: tiercast apply --strand {lost[0]}",
            ),
        ),
    )
