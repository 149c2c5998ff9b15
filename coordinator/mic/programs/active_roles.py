"""Keep one instance of each program with standbys active: ask the servers concerned, decide, store, tell them.

`succession` decides. Law: a server is told only what is in the store, and by a MIC that is in office.
"""

from collections.abc import Mapping, Sequence
from typing import Any

import anyio
import msgspec

from coordinator import errors, names
from coordinator.config import expansion, standby
from coordinator.host import logs
from coordinator.mic.programs import succession
from coordinator.mic.request import context
from coordinator.mic.state import keys, leadership, membership, records
from coordinator.propagation.parent import requests
from coordinator.propagation.protocol import activity, orders
from coordinator.store import commands
from coordinator.support import redaction

EVERY_S = 2.0
"""Renews leases; several times in the shortest one."""
CHANGING_S = 0.3
ANSWER_S = 3.0
SYNCED_S = 5.0
SYNCED = "synced"
_LOG = logs.Log("mic.active")


class _Heard(msgspec.Struct, frozen=True):
    """The moment of a server's last answer, by its clock and by ours."""

    boot: int
    at_s: float
    received: float


class ActiveRoles:
    """The sets of instances of the active document, and what their servers say."""

    def __init__(self, ctx: context.RequestContext) -> None:
        self.holders: dict[str, records.Holder] = {}
        """What is stored, by name of the set."""
        self.waits: dict[str, str] = {}
        """Why another instance is not active yet."""
        self.answers: dict[standby.Instance, succession.Seen] = {}
        """What the instances said when they were last asked."""
        self.recalled = False
        """Whether `holders` has what the store has."""
        self._ctx = ctx
        self._since = ctx.clock.monotonic()
        self._known: tuple[expansion.Expanded, Mapping[str, standby.Contest]] | None = None
        self._modes: dict[str, Mapping[standby.Instance, str]] = {}
        self._heard: dict[names.ServerName, _Heard] = {}
        self._active_at: dict[standby.Instance, float] = {}
        self._ends: dict[standby.Instance, float] = {}
        self._count = 0

    async def run(self) -> None:
        """Run while this MIC is in office."""
        ctx = self._ctx
        if ctx.office is None or ctx.recovery:
            return
        await self._recall()
        while ctx.step_down_reason is None:
            try:
                changing = await self.turn()
            except errors.TiercastError as problem:
                _LOG.warning("active instances not decided", reason=problem.message)
                changing = False
            await self._pause(CHANGING_S if changing else EVERY_S)

    def number(self, held: leadership.Office) -> orders.Number:
        """Of the next message to a server."""
        self._count += 1
        return orders.Number(self._ctx.state.version.generation, held.term, self._count)

    async def _pause(self, longest_s: float) -> None:
        """Shorter where another document becomes active."""
        with anyio.move_on_after(longest_s):
            while self._known is None or self._known[0] is self._ctx.state.expanded:
                await self._ctx.notifier.changed()

    async def turn(self) -> bool:
        """Ask and decide once; returns whether something is changing."""
        contests = self._contests()
        if not contests and not self.holders:
            return False
        self.answers = await self._ask(contests)
        outcomes = {
            name: succession.decide(one, self.holders.get(name), self._view())
            for name, one in contests.items()
        }
        await self._store(contests, outcomes)
        before = self._modes
        self._modes = {name: outcome.modes for name, outcome in outcomes.items()}
        self.waits = {name: outcome.waits for name, outcome in outcomes.items() if outcome.waits}
        self._show()
        return self._modes != before

    def _show(self) -> None:
        """What the instances do, for migrations and those who ask."""
        seen = {(one.server, one.role): _word(seen.told) for one, seen in self.answers.items()}
        if (seen, self.waits) != (self._ctx.instances, self._ctx.instance_waits):
            self._ctx.instances, self._ctx.instance_waits = seen, self.waits
            self._ctx.master.convergence.index += 1
            self._ctx.notifier.notify()

    # --- what there is ----------------------------------------------------------------------------------------------

    async def _recall(self) -> None:
        found = await self._ctx.store.scan(keys.ACTIVE)
        for item in found.items:
            try:
                self.holders[item.key[len(keys.ACTIVE) :].decode()] = records.HOLDER.decode(item.value)
            except (msgspec.DecodeError, UnicodeDecodeError) as wrong:
                _LOG.warning("active instance not recalled", reason=redaction.reason(wrong))
        self.recalled = True

    def _contests(self) -> Mapping[str, standby.Contest]:
        """Those of the document, and those that a former document has left."""
        expanded = self._ctx.state.expanded
        if self._known is None or self._known[0] is not expanded:
            self._known = expanded, standby.contests(expanded)
        result = dict(self._known[1])
        for name in self.holders.keys() - result.keys():
            left = standby.remaining(expanded, name, self.holders[name].role)
            if left is not None:
                result[name] = left
        return result

    def _view(self) -> succession.View:
        now = self._ctx.clock.monotonic()
        requests = self._ctx.switchovers
        for name in [name for name, one in requests.items() if one.until <= now]:
            del requests[name]
        requested = frozenset(one.to for one in requests.values())
        return succession.View(
            self.answers, self._active_at, self._ends, now, self._since, self._lost(), requested
        )

    def _lost(self) -> frozenset[names.ServerName]:
        """Servers that are expelled, or that the migration under way may leave behind."""
        migration = self._ctx.state.latest_rollout.migration
        stranded = () if migration is None else migration.stranded
        known = membership.by_name(self._ctx.state.content)
        holders = {one.server for one in self.holders.values()}
        return frozenset((*stranded, *(holders - known.keys())))

    # --- the servers ------------------------------------------------------------------------------------------------

    async def _ask(self, contests: Mapping[str, standby.Contest]) -> dict[standby.Instance, succession.Seen]:
        """Tell every server concerned what was decided, and return what their instances do."""
        told: dict[names.ServerName, list[activity.Decision]] = {}
        leases: dict[standby.Instance, float] = {}
        for name, contest in contests.items():
            holder, modes = self.holders.get(name), self._modes.get(name, {})
            address = "" if holder is None else contest.addresses.get(holder.instance, "")
            for one in dict.fromkeys((*contest.instances, *modes)):
                mode = modes.get(one, "")
                lease_s = contest.lease_s if mode == activity.ACTIVE else 0.0
                followed = address if mode == activity.STANDBY else ""
                told.setdefault(one.server, []).append(activity.Decision(one.role, mode, followed, lease_s))
                leases[one] = lease_s
        result: dict[standby.Instance, succession.Seen] = {}

        async def ask(server: names.ServerName, decisions: Sequence[activity.Decision]) -> None:
            with anyio.move_on_after(ANSWER_S):
                result.update(await self._ask_server(server, decisions, leases))

        async with anyio.create_task_group() as tasks:
            for server, decisions in told.items():
                tasks.start_soon(ask, server, decisions)
        return result

    async def _ask_server(
        self,
        server: names.ServerName,
        decisions: Sequence[activity.Decision],
        leases: Mapping[standby.Instance, float],
    ) -> Mapping[standby.Instance, succession.Seen]:
        ctx, held, reached = self._ctx, self._ctx.office, self._reached(server)
        if reached is None or held is None or not held.left_s:
            return {}
        (server_id, boot), heard = reached, self._heard.get(server)
        if heard is not None and heard.boot != boot:
            heard = None  # its clock may have begun anew
        number = self.number(held)
        at_s = 0.0 if heard is None else heard.at_s
        for decision in decisions:
            one = standby.Instance(server, decision.role)
            if heard is not None and leases[one]:
                self._ends[one] = succession.lease_end(heard.received, leases[one])
        request = activity.Decisions(server_id, boot, number, at_s, tuple(decisions))
        code, data = await ctx.ask(server_id, requests.ACTIVITY, activity.signed(ctx.signer, request))
        if code:
            return {}
        try:
            answer = msgspec.msgpack.decode(data, type=activity.Answer)
        except (msgspec.DecodeError, UnicodeDecodeError):
            return {}
        now = ctx.clock.monotonic()
        self._heard[server] = _Heard(boot, answer.at_s, now)
        modes = {decision.role: decision.mode for decision in decisions}
        result = {
            standby.Instance(server, told.role): succession.Seen(told, now, modes[told.role])
            for told in answer.roles
            if told.role in modes
        }
        self._active_at |= {one: now for one, seen in result.items() if seen.told.mode == activity.ACTIVE}
        return result

    def _reached(self, server: names.ServerName) -> tuple[names.ServerId, int] | None:
        """The id of a server and the run of its ServerShell; None where it has not said anything."""
        admission = membership.by_name(self._ctx.state.content).get(server)
        facts = None if admission is None else self._ctx.master.convergence.facts.get(admission.server_id)
        if admission is None or facts is None or facts.ack is None:
            return None
        return admission.server_id, facts.ack.epoch.boot

    # --- the store --------------------------------------------------------------------------------------------------

    async def _store(
        self, contests: Mapping[str, standby.Contest], outcomes: Mapping[str, succession.Outcome]
    ) -> None:
        """Raises what a commit raises; nothing is told then."""
        wanted: dict[str, Any] = {name: outcome.holder for name, outcome in outcomes.items()}
        for name in self.holders.keys() | wanted.keys():
            if name not in contests or self._is_over(contests[name], wanted[name]):
                wanted[name] = None
        changed = {name: holder for name, holder in wanted.items() if self.holders.get(name) != holder}
        if not changed:
            return
        operations = tuple(
            commands.delete(keys.active(name))
            if holder is None
            else commands.put(keys.active(name), records.encode(holder))
            for name, holder in sorted(changed.items())
        )
        async with self._ctx.write_lock:
            await self._ctx.commit(context.Change(operations, self._ctx.state))
        for name, holder in changed.items():
            _LOG.info(
                "active instance",
                set=name,
                holder="" if holder is None else f"{holder.role} on {holder.server}",
            )
        self.holders = {name: one for name, one in {**self.holders, **changed}.items() if one is not None}

    def _is_over(self, contest: standby.Contest, holder: records.Holder | None) -> bool:
        """Whether a single instance is left, and active: nothing is to be decided any more."""
        if len(contest.instances) > 1 or holder is None or holder.instance != contest.instances[0]:
            return False
        seen = self.answers.get(holder.instance)
        return seen is not None and seen.told.mode == activity.ACTIVE


def _word(told: activity.Told) -> str:
    """`synced` for a standby that has everything."""
    synced = told.mode == activity.STANDBY and 0 <= told.synced_ago_s < SYNCED_S
    return SYNCED if synced else told.mode
