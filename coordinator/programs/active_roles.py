"""Performs the coordinator's I/O for the failover of programs with standbys. It polls the servers, stores the
coordinator's vote on which instance is active, and makes the state available to request handlers.

The module `failover.coordinating` makes the decisions. Only the current leader sends a decision to a server, and
only after the decision has been stored.
"""

import itertools
from collections.abc import Mapping, Sequence

import anyio
import anyio.abc
import msgspec

from coordinator.programs import group_events, live_groups
from coordinator.request import change_events, context, server_requests
from coordinator.state import failover, keys, leadership, membership
from coordinator.state import records as state_records
from coordinator.store import commands
from tiercast.api import group_states
from tiercast.common import limits, redaction
from tiercast_core import names
from tiercast_core.document import applications, expansion, model, standby, topology
from tiercast_core.host import logs, ticks
from tiercast_core.propagation import operations
from tiercast_core.propagation.failover import (
    coordinating,
    electorate,
    explanations,
    naming,
    protection,
    records,
    stored_holder,
    succession,
)
from tiercast_core.propagation.protocol import activity

EVERY_S = 1.5
"""The interval between two polls of a server. The interval is several times shorter than the shortest lease."""
TURN_S = 0.25
ANSWER_S = 3.0
SETS_PER_COMMIT = 30
"""The maximum number of standby groups per commit, which keeps a transaction below the store's limit on
operations.
"""
EVENT = group_events.KIND
_LOG = logs.Log("mic.active")
_Reports = tuple[records.Report, ...]
_SharedRequest = server_requests.SharedRequest[activity.Decisions]


class _GroupDescription(msgspec.Struct, frozen=True):
    """One standby group's part of the `failover.FailoverState`, which stays valid as long as the group's
    `rest` lasts.
    """

    rest: coordinating.IdlePeriod | None
    record: records.Record
    view: succession.View
    states: Mapping[tuple[names.ServerName, names.RoleName], str]
    wait: str
    limitation: tuple[names.SiteName | None, str]
    group: group_states.Group


class ActiveRoles:
    """Drives the failover state machine (`coordinating.Coordinator`) for all standby groups while this coordinator
    is the leader.
    """

    def __init__(self, ctx: context.RequestContext) -> None:
        self.recalled = False
        """Whether the stored votes have been read."""
        self._ctx = ctx
        self._machine = coordinating.Coordinator(0, {}, 0.0)
        self._stored: dict[str, records.Vote] = {}
        self._events = group_events.GroupEvents(ctx)
        self._revisions = live_groups.LiveGroups(ctx)
        self._fleet: tuple[object, object, electorate.Fleet] | None = None
        self._polled_at: dict[names.ServerName, float] = {}
        self._polling: set[names.ServerName] = set()
        self._next_turn = 0.0
        self._named: tuple[object, naming.Names] = (None, naming.Names())
        self._described: dict[str, _GroupDescription] = {}

    @property
    def stored_records(self) -> dict[str, records.Record]:
        """Return the stored record of each standby group."""
        return {name: vote.record for name, vote in self._stored.items()}

    async def reconcile(self, tasks: anyio.abc.TaskGroup, ctx: context.RequestContext) -> float:
        """Run one pass of the failover logic if it is due or the document has changed, and return the seconds
        until the next pass. The servers are polled in `tasks`.
        """
        if not self.recalled:
            await self._load_votes(ctx.require_writable())
        if self._revisions.have_changed or anyio.current_time() >= self._next_turn:
            await self.run_pass(tasks)
            self._next_turn = anyio.current_time() + (ticks.delay_s(TURN_S) if self._machine.sets_of else EVERY_S)
        return max(0.0, self._next_turn - anyio.current_time())

    async def run_pass(self, tasks: anyio.abc.TaskGroup) -> None:
        """Make the failover decisions, store them, and start the polls that are due. Raises the error of the store
        if the commit fails.
        """
        standby_groups = await self._current_groups()
        machine = self._machine
        failover_state = self._ctx.component(failover.FailoverState)
        now = self._ctx.clock.monotonic()
        if not standby_groups and not machine.participants:
            return
        fleet = self._current_fleet()
        failover_state.requests = {name: one for name, one in failover_state.requests.items() if one.until > now}
        identities = self._names.inverse()
        requests = {
            identities.set(name): msgspec.structs.replace(one.request, to=identities.instance(one.request.to))
            for name, one in failover_state.requests.items()
        }
        machine.tick(standby_groups, fleet, requests, set(map(identities.set, failover_state.retries)), now)
        changed = {name for name, vote in machine.votes.items() if vote != self._stored.get(name)}
        messages = {}
        for server, sets in machine.sets_of.items():
            is_steady = all(name in machine.resting for name in sets)
            is_urgent = any(name in changed or machine.participants[name].is_decision_in_progress for name in sets)
            is_due = is_urgent or is_poll_due(self._polled_at.get(server, 0.0), now, is_steady=is_steady)
            if is_due and server not in self._polling and (boot := self._boot(server, fleet)) is not None:
                messages[server] = (boot, machine.reports_for(server, now))
        await self._store()
        self._publish(standby_groups)
        shared = self._shared_requests(messages, fleet)
        for server, (_, reports) in messages.items():
            self._polling.add(server)
            self._polled_at[server] = now
            tasks.start_soon(self._poll, fleet.contacts[server], reports, shared[server])
        await self._events.record(failover_state.groups)

    def _publish(self, standby_groups: Mapping[str, standby.StandbyGroup]) -> None:
        """Make the state of the standby groups available to migrations and to requests, under their current names."""
        ctx, failover_state = self._ctx, self._ctx.component(failover.FailoverState)
        current, known, self._described = self._names, self._described, {}
        for identity, participant in self._machine.participants.items():
            if participant.record.instances:
                name, rest = current.set(identity), self._machine.resting.get(identity)
                one = known.get(name)
                if one is None or rest is None or one.rest is not rest:
                    one = self._describe(identity, standby_groups.get(identity))
                self._described[name] = one
        described = self._described.items()
        failover_state.sets = {name: (one.record, one.view) for name, one in described}
        failover_state.retries &= {name for name, one in described if one.record.failure}
        instances = {instance: state for _name, one in described for instance, state in one.states.items()}
        waits = {name: one.wait for name, one in described if one.wait}
        limitations = {name: one.limitation for name, one in described if one.limitation[1]}
        groups = {name: one.group for name, one in described}
        if (instances, waits, limitations, groups) != (
            failover_state.instances,
            failover_state.waits,
            failover_state.limitations,
            failover_state.groups,
        ):
            (
                failover_state.instances,
                failover_state.waits,
                failover_state.limitations,
                failover_state.groups,
            ) = (
                instances,
                waits,
                limitations,
                groups,
            )
            ctx.views_changed()

    def _describe(self, identity: str, standby_group: standby.StandbyGroup | None) -> _GroupDescription:
        current, participant = self._names, self._machine.participants[identity]
        record = current.record(participant.record)
        view = current.view(participant.view(self._ctx.clock.monotonic()))
        pending = self._ctx.component(failover.FailoverState).requests.get(current.set(identity))
        intent = succession.Intent(request=None if pending is None else pending.request)
        site = None if standby_group is None else standby_group.site
        return _GroupDescription(
            self._machine.resting.get(identity),
            record,
            view,
            {(one.server, one.role): state for one, state in succession.displayed_states(record, view).items()},
            explanations.wait_reason(record, view, intent),
            (
                site,
                "" if standby_group is None else electorate.coordinator_dependency_reason(standby_group, record),
            ),
            protection.describe(record, view, site or ""),
        )

    # --- the document and the servers -------------------------------------------------------------------------------

    @property
    def _names(self) -> naming.Names:
        expanded = self._ctx.state.expanded
        if self._named[0] is not expanded:
            self._named = (expanded, naming.Names.from_revision(expanded, self._named[1]))
            self._described = {}
        return self._named[1]

    async def _current_groups(self) -> Mapping[str, standby.StandbyGroup]:
        """Return the standby groups that servers are instructed to run. A group that was removed from the document is
        included as long as one of its instances still exists.
        """
        formed = {name for name, one in self._machine.participants.items() if one.record.instances}
        standby_groups = dict(await self._revisions.standby_groups(formed))
        expanded = self._ctx.state.expanded
        for name, participant in self._machine.participants.items():
            record = participant.record
            holder = record.holder or next(iter(record.synced), None)
            if (
                name not in standby_groups
                and holder is not None
                and (left := standby.remaining_group(expanded, name, holder.role, record.instances))
            ):
                standby_groups[name] = left
        return standby_groups

    def _current_fleet(self) -> electorate.Fleet:
        content, expanded = self._ctx.state.content, self._ctx.state.expanded
        if self._fleet is None or self._fleet[0] is not content or self._fleet[1] is not expanded:
            admissions, document = membership.by_name(content), expanded.document
            contacts = {}
            for name, admission in admissions.items():
                entry = document.servers.get(name)
                address = "" if entry is None else entry.interfaces.get(expansion.control_interface(entry), "")
                contacts[name] = records.Contact(name, admission.server_id, address)
            by_site: dict[names.SiteName, list[names.ServerName]] = {}
            for name, site in sorted(topology.site_by_server(document).items()):
                if expansion.control_address(document.servers[name]) != model.AUTO:  # voters connect to each other
                    by_site.setdefault(site, []).append(name)
            self._fleet = content, expanded, electorate.Fleet(contacts, by_site, self._machine.responded)
        in_maintenance, known = self._ctx.convergence.in_maintenance, self._fleet[2].contacts
        maintenance = {
            name for name in self._machine.sets_of if name in known and known[name].server_id in in_maintenance
        }
        return msgspec.structs.replace(self._fleet[2], maintenance=maintenance)

    def _boot(self, server: names.ServerName, fleet: electorate.Fleet) -> int | None:
        """Return the boot counter of a server's agent, or None if the server has not reported."""
        contact = fleet.contacts.get(server)
        facts = None if contact is None else self._ctx.convergence.facts.get(contact.server_id)
        return None if facts is None or facts.ack is None else facts.ack.epoch.boot

    def _shared_requests(
        self, messages: Mapping[names.ServerName, tuple[int, _Reports]], fleet: electorate.Fleet
    ) -> dict[names.ServerName, _SharedRequest]:
        """Return one request for each group of servers that get the same reports."""
        groups: dict[tuple[str, ...], list[names.ServerName]] = {}
        for server in messages:
            groups.setdefault(tuple(self._machine.sets_of[server]), []).append(server)
        shared: dict[names.ServerName, _SharedRequest] = {}
        for servers in groups.values():
            agents = [(fleet.contacts[server].server_id, messages[server][0]) for server in servers]
            shared |= dict.fromkeys(servers, _shared_request(agents, messages[servers[0]][1]))
        return shared

    async def _poll(self, contact: records.Contact, sent: _Reports, request: _SharedRequest) -> None:
        answer = await self._ctx.servers.try_call(operations.ACTIVITY, contact.server_id, request, ANSWER_S)
        self._polling.discard(contact.server)
        if not isinstance(answer, server_requests.Failure) and answer.reports is not None:
            self._machine.receive(contact.server, sent, records.decode(answer.reports), self._ctx.clock.monotonic())

    # --- the store --------------------------------------------------------------------------------------------------

    async def _load_votes(self, leader: leadership.Leadership) -> None:
        ctx, holders = self._ctx, {}
        try:
            for item in (await ctx.store.scan(keys.VOTES)).items:
                self._stored[item.key.removeprefix(keys.VOTES).decode()] = records.VOTE.decode(item.value)
            for item in (await ctx.store.scan(keys.ACTIVE)).items:
                holders[item.key.removeprefix(keys.ACTIVE).decode()] = state_records.HOLDER.decode(item.value).instance
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            _LOG.warning("cannot read the stored votes about standbys", reason=redaction.reason(error))
        votes = {
            name: stored_holder.resume_vote(name, self._stored.get(name), holders.get(name))
            for name in {*self._stored, *holders}
        }
        run = ctx.state.version.generation << 32 | leader.term
        self._machine = coordinating.Coordinator(run, votes, ctx.clock.monotonic())
        self.recalled = True

    async def _store(self) -> None:
        ctx = self._ctx
        changed = [(name, vote) for name, vote in self._machine.votes.items() if vote != self._stored.get(name)]
        for batch in map(dict, itertools.batched(changed, SETS_PER_COMMIT, strict=False)):
            operations = tuple(operation for vote in batch.values() for operation in _vote_operations(vote))
            operations += tuple(
                one for name, vote in batch.items() for one in _dissolve_operations(self._stored.get(name), vote)
            )
            events = tuple(event for vote in batch.values() if (event := self._event(vote.record)) is not None)
            async with ctx.write_lock:
                await change_events.commit(ctx, context.Change(operations, ctx.state), events)
            self._stored |= batch
            for event in events:
                _LOG.info("active instance changed", server=event.server, reason=event.reason)

    def _event(self, record: records.Record) -> state_records.Event | None:
        """Return the event that announces a standby group's new active instance. Return None if no instance has
        newly become active.

        A site can carry out a failover while it is offline. Such a failover also produces an event.
        """
        previous = self._stored.get(record.name)
        before = None if previous is None else self._names.record(previous.record)
        record = self._names.record(record)
        if record.holder is None or before is None or before.holder is None or before.fence == record.fence:
            return None
        reason = (
            f"{record.holder} replaces {before.holder} as the active instance of {standby.display_name(record.name)}"
            if record.holder != before.holder
            else f"{record.holder} is the active instance of {standby.display_name(record.name)} again"
        )
        reason += f" ({record.failure or record.cause}; fencing number {record.fence})"
        state, server = self._ctx.state, record.holder.server
        site = topology.site_by_server(state.document).get(server, "")
        return state_records.Event(
            self._ctx.clock.wall(), EVENT, state.version, site, server, now=activity.ACTIVE, reason=reason,
            applications=applications.owners(state.document, record.holder.role),
        )  # fmt: skip


def is_poll_due(polled_at: float, now: float, *, is_steady: bool) -> bool:
    """Return whether a server must be polled. A steady server is polled in the last turn before each heartbeat, which
    then travels with the poll.
    """
    if not is_steady:
        return now >= polled_at + EVERY_S - ticks.EARLY_S
    lead_s = TURN_S + ticks.EARLY_S
    return (now + lead_s) // limits.HEARTBEAT_S > (polled_at + lead_s) // limits.HEARTBEAT_S


def _shared_request(agents: Sequence[tuple[names.ServerId, int]], sent: _Reports) -> _SharedRequest:
    """Return the request that carries reports to several agents, each given by its server's id and its
    boot counter.
    """
    (server_id, boot), *others = agents
    reports = records.encode(sent)
    return server_requests.SharedRequest(
        lambda _server_id, _boot, number: activity.Decisions(
            server_id, boot, number, 0.0, (), reports=reports, others=tuple(others)
        )
    )


def _vote_operations(vote: records.Vote) -> tuple[commands.Operation, ...]:
    """Return the writes that store the coordinator's vote on which instance of a standby group is active.

    The writes also store the active instance, which `stored_holder.resume_vote` compares with the vote.
    """
    record = vote.record
    put = commands.put(keys.VOTES + record.name.encode(), msgspec.msgpack.encode(vote))
    if record.holder is not None:
        holder = state_records.ActiveInstance(record.holder.server, record.holder.role)
        return put, commands.put(keys.active(record.name), state_records.encode(holder))
    return (put,) if record.synced else (put, commands.delete(keys.active(record.name)))


def _dissolve_operations(before: records.Vote | None, vote: records.Vote) -> tuple[commands.Operation, ...]:
    """Return the write that records the last active instance of a standby group, if `vote` dissolves the group."""
    holder = None if before is None else before.record.holder
    if holder is None or vote.record.holder is not None:
        return ()
    key = keys.LAST_ACTIVE + vote.record.name.encode()
    return (commands.put(key, state_records.encode(state_records.ActiveInstance(holder.server, holder.role))),)
