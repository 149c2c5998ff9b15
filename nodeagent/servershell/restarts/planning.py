"""Works out the conditions under which this server may start a revision, from the signed target and the documents.
The module is pure. `deferral` then waits for those conditions.
"""

from collections.abc import Callable, Container, Iterable, Mapping

import msgspec

from nodeagent.servershell.restarts import postponement
from nodeagent.servershell.restarts import rotation as rotations
from tiercast_core import names
from tiercast_core.document import expansion, release_labels, replica_sets, standby, topology
from tiercast_core.propagation import needs, restart_gate
from tiercast_core.propagation.parent import restart_permits
from tiercast_core.propagation.protocol import objects, restarts

AWAITED_SERVERS = 32  # of the latest turns before its own, so that a request stays small at a large site

_Rank = tuple[bool, int]
"""Whether a server restarts after all turns of its site (`replica_sets.is_losing_replica`), and its turn."""


class Schedule(msgspec.Struct, frozen=True):
    """The conditions under which this server may start a revision: its maintenance window, its position in the
    restart order, and any permit that it needs from the site relay.
    """

    revision: int
    period: str
    """The maintenance window, or an empty string if the server may restart at any time."""
    zone: str
    turn: int = 0
    """How many turns come before that of this server."""
    is_held: bool = False
    permit: restart_permits.Request | None = None
    """The request that the site relay must grant before the restart, or None if no permit is needed."""
    server: str = ""
    is_queued: bool = False
    """Whether the server is held only because too few replicas are up that its site relay cannot see."""
    lacks: str = ""
    """An artifact or a secret of the revision that has not arrived yet."""
    frozen_until: float = 0.0
    repairs: tuple[names.RoleName, ...] = ()
    """The roles that the revision replaces. If none of them serves, the server skips its turn."""
    is_overdue: bool = False
    """Whether the running revision was not confirmed in time, in which case the server waits only briefly."""
    checks: postponement.Checks = ()
    peers: tuple[restart_permits.Peer, ...] = ()
    """The servers to ask if no single relay sees all replicas; see `peer_replicas`."""
    relays: tuple[tuple[str, int], ...] = ()
    """The address and the port of each relay of the site."""
    replicas: tuple[restart_gate.Replica, ...] = ()
    """The replicas on those servers."""
    is_cut_off: bool = False
    is_cleared: bool = False
    """Whether the coordinator has confirmed that the turn of this server has come."""
    needs_clearance: bool = False
    """Whether the earlier turns take place where the site relay cannot see them."""
    rotation: rotations.Rotation | None = None
    """The secrets that the server must switch together with other servers of its site."""
    has_several_relays: bool = False
    """Whether another server can move to a different relay, during or because of this change."""
    call_partners: Mapping[names.ServerName, str] = {}
    """The addresses of the servers whose switch to a new address or port ends the wait for the window; see `calls`."""
    relies_on_queue: bool = False
    """Whether `keep` depends on replicas at other sites, so that the coordinator may have to queue the rotation."""


class Switch(msgspec.Struct, frozen=True):
    """A server's move from the document that it runs to the document of another revision."""

    own: objects.Admission
    pointer: objects.RevisionPointer
    current: expansion.Expanded
    wanted: expansion.Expanded
    read_whole: Callable[[], expansion.Expanded] | None = None
    """Decodes the whole wanted document, if `current` and `wanted` are only the excerpts of the server's site. See
    `replica_sets.without_added_replicas` and `RestartPolicy.uninstalled`.
    """
    application: str = ""
    """The application whose roles the documents show, or an empty string if they show all roles."""
    is_server_in_use: bool = False
    """Whether the server runs any role, in which case an application's first role waits too."""
    interrupts_rotation: bool = False
    """Whether the programs may still be taking a new secret. A program that waits for a download would keep the old
    one.
    """

    def document_for_counting(self, keep_per: str) -> expansion.Expanded:
        """Return enough of the wanted document to count the replicas in the scope `keep_per`."""
        sets = standby.groups(self.wanted).values()
        is_local = keep_per == replica_sets.SITE and all(standby_group.site is not None for standby_group in sets)
        return self.wanted if is_local or self.read_whole is None else self.read_whole()


def affects(current: expansion.Expanded, wanted: expansion.Expanded, server: names.ServerName) -> bool:
    """Return whether a switch changes a server's roles or its release of Tiercast."""
    return is_upgrade(current, wanted) or changes_roles(current, wanted, server)


def is_upgrade(current: expansion.Expanded, wanted: expansion.Expanded) -> bool:
    """Return whether a switch changes the release of Tiercast."""
    return release_labels.current(current.document) != release_labels.current(wanted.document)


def changes_roles(current: expansion.Expanded, wanted: expansion.Expanded, server: names.ServerName) -> bool:
    """Return whether a switch changes a server's roles."""
    has_other_nodes = topology.nodes(current, server) != topology.nodes(wanted, server)
    return has_other_nodes or bool(replica_sets.changing_roles(current, wanted, server))


def schedule(
    restart_policy: objects.RestartPolicy,
    owed: objects.RestartConditions,
    switch: Switch,
    *,
    is_cut_off: bool = False,
    stock: Container[str] | None = None,
    call_partners: Mapping[names.ServerName, str] | None = None,
) -> Schedule | None:
    """Return when this server may make a switch that has the conditions `owed`. Return None if the server may switch
    immediately, because none of its roles changes, or because it runs no role and shares no rotated secret.

    `is_cut_off` means that the server has lost contact with the coordinator. `stock` holds the digests of the stored
    artifacts and the pins of the stored secrets.
    """
    own, pointer, current, wanted = switch.own, switch.pointer, switch.current, switch.wanted
    is_in_use = switch.is_server_in_use or topology.nodes(current, own.name)
    # After a rename of the site, the membership record can arrive before the target that renames the freeze.
    sites = own.site, topology.site_by_server(wanted.document).get(own.name, own.site)
    document = wanted.document if own.site in wanted.document.sites else current.document
    facts = restart_gate.situation(restart_policy, owed, own.server_id, sites, document)
    shared = rotations.for_switch(current, wanted, own.name, restart_policy.promoted, binds_replicas=owed.rotates)
    # A server without roles may already run the revision of a rotation for which the rest of its site is waiting.
    joins_rotation = owed.rotates and topology.placement_of(current.document, own.name) is not None
    if joins_rotation and owed.period and shared is None:  # the site may rotate before the window opens
        shared = rotations.for_switch(current, wanted, own.name, restart_policy.promoted, is_joining=True)
    rotation = None if owed.overdue else shared
    may_wait = is_in_use or facts.frozen_until or rotation or joins_rotation
    if not may_wait or not affects(current, wanted, own.name):
        return None
    changing = replica_sets.changing_roles(current, wanted, own.name)
    keep = 0 if own.server_id in restart_policy.exempt else owed.keep
    is_queued = bool(keep) and restart_policy.is_queued(own.server_id) and not is_cut_off
    needs_stock = (owed.period or keep or owed.rotates or switch.interrupts_rotation) and not owed.overdue
    planned = Schedule(
        pointer.revision,
        owed.period,
        facts.zone,
        is_held=facts.is_halted or is_queued,
        server=own.name,
        is_queued=is_queued and not facts.is_halted,
        lacks=next(needs.items(wanted, own.name).describe_missing(stock), "")
        if needs_stock and stock is not None
        else "",
        frozen_until=facts.frozen_until,
        repairs=tuple(role for role, _ in changing),
        is_overdue=owed.overdue,
        checks=() if owed.forced else postponement.checks(current, (role for role, _ in changing)),
        rotation=rotation,
        call_partners=call_partners or {},
    )
    if not keep:
        return planned
    planned = _with_turn_and_permit(planned, restart_policy, owed, switch, is_cut_off=is_cut_off)
    is_local = owed.keep_per == replica_sets.SITE or (planned.permit and owed.keep_per != replica_sets.SYSTEM)
    return msgspec.structs.replace(planned, relies_on_queue=bool(rotation) and not (is_local or is_cut_off))


def _with_turn_and_permit(
    planned: Schedule,
    restart_policy: objects.RestartPolicy,
    owed: objects.RestartConditions,
    switch: Switch,
    *,
    is_cut_off: bool,
) -> Schedule:
    """Add the server's position in the order of restarts, and the permit that it needs."""
    server, wanted = switch.own.name, switch.wanted
    changing = replica_sets.changing_roles(switch.current, wanted, server)
    sets = {name for _, name in changing}
    others = {other for name in sets for other, _ in replica_sets.others_at_site(wanted, server, name)}
    if not owed.period and not others:
        return planned  # without a window, the coordinator queues the servers of different sites in advance
    whole = switch.document_for_counting(owed.keep_per)
    turns = replica_sets.restart_order(whole, owed.keep, owed.keep_per, restart_policy.promoted)
    ranks = _rank_servers(switch, (server, *others), turns, owed)
    earlier = tuple(one for one, rank in ranks.items() if rank < ranks[server])
    turn = max((turns.get(server, 0), *(turns.get(one, 0) + 1 for one in earlier)))
    rearranged, is_rearranged = _role_move_order(switch, others, sets)
    if is_rearranged:  # these servers go before all turns
        earlier = rearranged
    needs_clearance = bool(owed.period and turn) and not replica_sets.ReplicaDistribution(
        whole, restart_policy.promoted
    ).is_local(server, sets, owed.keep, owed.keep_per)
    local_turn = len(earlier) if is_rearranged else len({ranks[other] for other in earlier}) + bool(rearranged)
    relays = tuple((relay.address, relay.port) for relay in topology.site_relays(switch.current, server))
    planned = msgspec.structs.replace(
        planned,
        turn=turn if needs_clearance else local_turn,
        needs_clearance=needs_clearance,
        is_cleared=switch.own.server_id in (restart_policy.cleared or ()) and not is_cut_off,
    )
    can_ask = relays or is_cut_off or planned.rotation
    if not can_ask or (permit := _permit_request(owed, switch, changing, planned.rotation)) is None:
        return planned
    # A relay cannot tell an offline replica from one behind another relay. Only `cleared` says which it is.
    is_uncertain = planned.is_cleared or (restart_policy.cleared is None and not is_cut_off)
    permit = msgspec.structs.replace(
        permit,
        after=earlier[-AWAITED_SERVERS:] if owed.period or is_rearranged else (),
        awaits_offline=restarts.awaits_offline_replicas(owed) and not is_uncertain,
        rearranged=rearranged[:AWAITED_SERVERS],
        application=switch.application,
    )
    replicas = restart_permits.other_replicas(wanted, server, permit)
    later_relays = ((relay.address, relay.port) for relay in topology.site_relays(wanted, server))
    return msgspec.structs.replace(
        planned,
        permit=permit,
        relays=relays,
        has_several_relays=len({*relays, *later_relays}) > 1,
        replicas=replicas,
        peers=_peers(switch, replicas, ranks),
        is_cut_off=is_cut_off,
    )


def _rank_servers(
    switch: Switch,
    servers: Iterable[names.ServerName],
    turns: Mapping[names.ServerName, int],
    owed: objects.RestartConditions,
) -> dict[names.ServerName, _Rank]:
    """Return the rank of each server, in the order of their restarts."""
    keep = replica_sets.min_available(("", switch.own.site), owed.keep, owed.keep_per)
    ranks = (
        ((replica_sets.is_losing_replica(switch.current, switch.wanted, one, keep), turns.get(one, 0)), one)
        for one in servers
    )
    return {one: rank for rank, one in sorted(ranks)}


def _role_move_order(
    switch: Switch, others: set[names.ServerName], sets: set[str]
) -> tuple[tuple[names.ServerName, ...], bool]:
    """Return the servers that precede this one because roles move, and whether roles move to or from this one."""
    own, current, wanted = switch.own.name, switch.current, switch.wanted
    found = sorted(
        (one for one in (own, *others) if replica_sets.is_placement_changing(current, wanted, one, sets)),
        key=lambda one: (replica_sets.move_rank(current, wanted, one), one),
    )
    return (tuple(found[: found.index(own)]), True) if own in found else (tuple(found), False)


def _peers(
    switch: Switch, replicas: tuple[restart_gate.Replica, ...], ranks: Mapping[names.ServerName, _Rank]
) -> tuple[restart_permits.Peer, ...]:
    server = switch.own.name
    roles: dict[names.ServerName, list[names.RoleName]] = {}
    for replica in replicas:
        roles.setdefault(replica.server, []).append(replica.role)
    return tuple(
        restart_permits.Peer(place.control_address, tuple(listed), (ranks[other], other) < (ranks[server], server))
        for other, listed in roles.items()
        if (place := topology.placement_of(switch.current.document, other)) is not None
    )


def _has_second_instance(expanded: expansion.Expanded, role: names.RoleName) -> bool:
    """Return whether a role has a second instance under its own name. Otherwise, the role has merely moved."""
    return any(second.name == role for second in expanded.seconds)


def _added_standbys(
    switch: Switch, rotation: rotations.Rotation | None
) -> set[tuple[names.ServerName, names.RoleName]]:
    """Return the instances of a standby set that a switch adds with a new version of a shared secret. They cannot
    replicate, and so cannot become ready, until the active instance has that version too.
    """
    current, wanted = switch.current, switch.wanted
    return {
        (server, role)
        for secret in (rotation.secrets if rotation else ())
        for server, role in secret.users
        if wanted.roles[role].lease
        and not any(one.lease or one.name == role for one in current.by_server.get(server, ()))
    }


def _permit_request(
    owed: objects.RestartConditions,
    switch: Switch,
    changing: tuple[tuple[names.RoleName, str], ...],
    rotation: rotations.Rotation | None,
) -> restart_permits.Request | None:
    """Return the request for a restart permit that this server must send to its site relay. Return None if no
    permit is needed, for example because the restarting roles have no other replica at the site.
    """
    own, wanted, unready = switch.own, switch.wanted, _added_standbys(switch, rotation)
    shared = tuple(
        (role, name)
        for role, name in changing
        if any(
            other != role or _has_second_instance(wanted, role)
            for server, other in replica_sets.others_at_site(wanted, own.name, name)
            if (server, other) not in unready
        )
    )
    if not shared:
        return None
    keep = replica_sets.min_available(("", own.site), owed.keep, owed.keep_per)
    if owed.keep_per == replica_sets.SYSTEM:  # the site must supply the replicas that the other sites lack
        whole = switch.document_for_counting(owed.keep_per)
        keep -= min(replica_sets.count_at_other_sites(whole, own.site, name) for _, name in shared)
    pointer = switch.pointer
    return restart_permits.Request(pointer.revision, pointer.digest, keep, shared) if keep > 0 else None
