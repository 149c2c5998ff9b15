"""Tells servers which instance of a standby group is active. A server needs to know this if one of its programs
refers to the group, as in `{address:redis1}`.

A server receives only what the store records, and learns of a new instance only after that instance is active. The
coordinator repeats the message until the server has saved it. While the coordinator is unreachable, the server
keeps using the saved instance. A server's references come from the revision that it runs, which may be older than the
active revision, or a staged one.
"""

import functools
import math
from collections.abc import Mapping

import msgspec

from coordinator.programs import active_roles
from coordinator.releases.revisions import plan
from coordinator.request import context, oldest_revisions
from coordinator.state import membership
from tiercast_core import names
from tiercast_core.document import active_references, expansion, references
from tiercast_core.propagation import operations
from tiercast_core.propagation.protocol import activity

CHECK_INTERVAL_S = 0.5
ANSWER_S = 3.0
AGAIN_S = 5.0
"""The interval between attempts for servers that were offline or did not confirm the update."""
Followed = tuple[activity.ActiveInstanceNotice, ...]
Subjects = Mapping[names.ServerName, frozenset[str]]


class ReferringServer(msgspec.Struct):
    """A server whose programs refer to standby groups."""

    server_id: names.ServerId
    sets: frozenset[str]
    """The identities of the sets and roles that the server's programs refer to. An identity stays after its reference
    has been removed, because a program may fall back to its earlier parameters.
    """
    told: tuple[int, Followed] | None = None
    """The boot number of the server agent, and the active instances that it has saved."""


class Followers:
    """Tracks the servers that refer to standby groups, and which active instances each of those servers has saved."""

    def __init__(self, ctx: context.RequestContext, deciding: active_roles.ActiveRoles) -> None:
        self.active: dict[str, activity.ActiveInstanceNotice] = {}
        """The instance that programs should use, keyed by standby group."""
        self._ctx = ctx
        self._deciding = deciding
        self._known: object = None
        self._subjects: dict[int, Subjects] = {}
        self._sets_of: dict[str, set[str]] = {}
        self._followers: dict[names.ServerName, ReferringServer] = {}
        self._looked = -math.inf

    async def reconcile(self, _ctx: context.RequestContext) -> float:
        """Send the updates that are due, and return the seconds until the next pass."""
        await self.send_updates()
        return CHECK_INTERVAL_S

    async def send_updates(self) -> None:
        """Send the current active instances to every connected server that has not saved them yet."""
        if not self._deciding.recalled:
            return
        has_changed, now = self._refresh_instances(), self._ctx.clock.monotonic()
        is_due = has_changed or self._known is not self._ctx.state.content or now >= self._looked + AGAIN_S
        if not self.active or not is_due:
            return
        self._looked = now
        await self._refresh_followers()
        updates = {
            name: (follower, (boot, self._active_instances_for(follower.sets)))
            for name, follower in self._followers.items()
            if (boot := self._boot(follower.server_id)) is not None
        }
        targets = {
            name: (
                follower.server_id,
                functools.partial(activity.Decisions, heard_s=0.0, roles=(), followed=update[1]),
            )
            for name, (follower, update) in updates.items()
            if follower.told != update and (update[1] or follower.told)
        }
        for name, answer in (await self._ctx.servers.call_each(operations.ACTIVITY, targets, ANSWER_S)).items():
            if isinstance(answer, activity.Answer) and answer.follows:
                follower, update = updates[name]
                follower.told = update

    async def _refresh_followers(self) -> None:
        """Update the list of servers whose programs refer to standby groups."""
        state = self._ctx.state
        self._known = state.content
        newest = [state.version.revision, *([state.prepared.record.revision] if state.prepared else [])]
        self._subjects = {
            revision: await self._referenced_identities_at(revision)
            for revision in {*newest, *oldest_revisions.servers_by_oldest_revision(self._ctx)}
        }
        known, before = membership.by_name(state.content), self._followers
        self._followers = {
            server: one
            for server, one in before.items()
            if server in known and known[server].server_id == one.server_id
        }
        for subjects in self._subjects.values():
            for server in subjects.keys() & known.keys():
                follower = self._followers.setdefault(server, ReferringServer(known[server].server_id, frozenset()))
                follower.sets |= subjects[server]

    async def _referenced_identities_at(self, revision: int) -> Subjects:
        if revision in self._subjects:
            return self._subjects[revision]
        state = self._ctx.state
        if revision == state.version.revision:
            return active_references.by_server(state.expanded)
        body = await self._ctx.body(revision)
        if body is None or not references.may_be_in_body(body):
            return {}
        expanded = await plan.run_in_thread_if_large(state, expansion.expand, await self._ctx.decode_document(body))
        return active_references.by_server(expanded)

    def _refresh_instances(self) -> bool:
        """Update the active instance of each standby group, and return whether any has changed. The previous
        instance is still reported until its successor has started, and after the group has been dissolved.
        """
        before, self.active = self.active, {}
        for name, record in self._deciding.stored_records.items():
            if (current := record.announced_holder()) is not None:
                self.active[name] = current if record.started else before.get(name, current)
            elif name in before:
                self.active[name] = msgspec.structs.replace(before[name], address="", roles=())
        if self.active == before:
            return False
        self._sets_of = {}
        for name, one in self.active.items():
            for subject in (name, *one.roles):
                self._sets_of.setdefault(subject, set()).add(name)
        return True

    def _active_instances_for(self, subjects: frozenset[str]) -> Followed:
        sets = {name for subject in subjects for name in self._sets_of.get(subject, ())}
        return tuple(self.active[name] for name in sorted(sets))

    def _boot(self, server: names.ServerId) -> int | None:
        """Return the boot number of a server's agent, or None if the server is not connected."""
        facts = self._ctx.convergence.facts.get(server)
        return None if facts is None or not facts.links or facts.ack is None else facts.ack.epoch.boot
