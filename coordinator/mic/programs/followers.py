"""Tells servers which instance of a standby group is active. A server needs to know this if one of its programs
refers to the group, as in `{address:redis1}`.

A server is told only what the store records, and learns of a new instance only after that instance is active. The
coordinator repeats the message until the server has saved it. While the coordinator is unreachable, the server
keeps using the saved instance.
"""

import functools
import math

import msgspec

from coordinator import names
from coordinator.config import active_references
from coordinator.mic.programs import active_roles
from coordinator.mic.request import context
from coordinator.mic.state import membership
from coordinator.propagation import operations
from coordinator.propagation.protocol import activity

LOOK_S = 0.5
ANSWER_S = 3.0
AGAIN_S = 5.0
"""The interval between attempts for servers that were offline or did not confirm the update."""
Followed = tuple[activity.Active, ...]


class Follower(msgspec.Struct):
    """A server whose programs refer to standby groups."""

    server_id: names.ServerId
    sets: frozenset[str]
    told: tuple[int, Followed] | None = None
    """The boot number of the server agent, and the active instances that it has saved."""


class Followers:
    """Tracks the servers that refer to standby groups, and which active instances each of those servers has saved."""

    def __init__(self, ctx: context.RequestContext, deciding: active_roles.ActiveRoles) -> None:
        self.active: dict[str, activity.Active] = {}
        """The instance that programs should use, keyed by standby group."""
        self._ctx = ctx
        self._deciding = deciding
        self._known: tuple[object, object] = (None, None)
        self._followers: dict[names.ServerName, Follower] = {}
        self._looked = -math.inf

    async def reconcile(self, _ctx: context.RequestContext) -> float:
        """Send the updates that are due, and return the seconds until the next pass."""
        await self.turn()
        return LOOK_S

    async def turn(self) -> None:
        """Send the current active instances to every connected server that has not saved them yet."""
        has_changed = self._refresh_followers()
        if not self._followers or not self._deciding.recalled:
            return
        has_changed = self._refresh_instances() or has_changed
        now = self._ctx.clock.monotonic()
        if not has_changed and now < self._looked + AGAIN_S:
            return
        self._looked = now
        updates = {
            name: (follower, (boot, self._followed(follower.sets)))
            for name, follower in self._followers.items()
            if (boot := self._boot(follower.server_id)) is not None
        }
        targets = {
            name: (
                follower.server_id,
                functools.partial(activity.Decisions, heard_s=0.0, roles=(), followed=update[1]),
            )
            for name, (follower, update) in updates.items()
            if follower.told != update
        }
        for name, answer in (
            await self._ctx.servers.call_each(operations.ACTIVITY, targets, ANSWER_S)
        ).items():
            if isinstance(answer, activity.Answer) and answer.follows:
                follower, update = updates[name]
                follower.told = update

    def _refresh_followers(self) -> bool:
        """Update the list of servers whose programs refer to standby groups. Return whether the document has
        changed since the last call.
        """
        state = self._ctx.state
        if self._known[0] is state.expanded and self._known[1] is state.content:
            return False
        self._known = (state.expanded, state.content)
        referring, before = active_references.by_server(state.expanded), self._followers
        known = membership.by_name(state.content) if referring else {}
        self._followers = {}
        for server, sets in referring.items():
            if server in known:
                one = before.get(server)
                same = one is not None and one.server_id == known[server].server_id
                confirmed = one.told if one is not None and same else None
                self._followers[server] = Follower(known[server].server_id, sets, confirmed)
        return True

    def _refresh_instances(self) -> bool:
        """Update the active instance of each standby group, and return whether any has changed. The previous
        instance is still reported until its successor has started.
        """
        before, self.active = self.active, {}
        for name, record in self._deciding.stored_records.items():
            if record.holder is not None:
                current = activity.Active(name, record.holder.server, record.holder.role, record.fence)
                self.active[name] = current if record.started else before.get(name, current)
        return self.active != before

    def _followed(self, sets: frozenset[str]) -> Followed:
        return tuple(self.active[name] for name in sorted(sets) if name in self.active)

    def _boot(self, server: names.ServerId) -> int | None:
        """Return the boot number of a server's agent, or None if the server is not connected."""
        facts = self._ctx.master.convergence.facts.get(server)
        return None if facts is None or not facts.links or facts.ack is None else facts.ack.epoch.boot
