"""Records an event when the state of a standby group has changed."""

from collections.abc import Mapping

from coordinator.request import change_events, context
from coordinator.state import kept_events, records
from tiercast.api import group_states
from tiercast_core.document import applications, standby

KIND = "failover"
SETTLED_S = 10.0
"""How long a state must last before it is recorded. A switchover or a restart therefore adds no such events."""


class GroupEvents:
    """Tracks the recorded state of each group. The state `unknown` is not recorded, because the loss of a server or
    a site has its own event.
    """

    def __init__(self, ctx: context.RequestContext) -> None:
        self._ctx = ctx
        self._recorded: dict[str, str] | None = None
        self._since: dict[str, tuple[str, float]] = {}

    async def record(self, groups: Mapping[str, group_states.Group]) -> None:
        """Commit the events that are due. Raises the error of the store if the commit fails."""
        ctx, now = self._ctx, self._ctx.clock.monotonic()
        log = ctx.component(kept_events.Cache).log
        if log is None:
            return
        if self._recorded is None:
            known = [event for _number, event in log.events() if event.kind == KIND and event.changed]
            self._recorded = {event.changed: event.now for event in reversed(known)}
        since, due = {}, []
        for name, group in groups.items():
            state, began = self._since.get(name, ("", now))
            since[name] = (group.state, began if state == group.state else now)
            before = self._recorded.get(group.group, "")
            if group.state not in {before, group_states.UNKNOWN} and now - since[name][1] >= SETTLED_S:
                due.append((name, group, before))
        self._since = since
        if due:
            declared = standby.groups(ctx.state.expanded)
            events = [self._event(group, before, declared.get(name)) for name, group, before in due]
            async with ctx.write_lock:
                await change_events.commit(ctx, context.Change((), ctx.state), tuple(events))
            self._recorded |= {event.changed: event.now for event in events}

    def _event(self, group: group_states.Group, before: str, declared: standby.StandbyGroup | None) -> records.Event:
        instances = (one.role for one in declared.instances) if declared else ()
        return records.Event(
            self._ctx.clock.wall(), KIND, self._ctx.state.version, group.site, group.active_server,
            before, group.state, f"group {group.group}: {group.summary}", changed=group.group,
            applications=applications.owners(self._ctx.state.document, *instances),
        )  # fmt: skip
