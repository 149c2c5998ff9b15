"""The pure state machine for the roles of one worker process.

The machine tracks the wanted and the running parameters of each role, and computes the acknowledgement (status
report) for the server agent. `events` defines its inputs and outputs, and `role_state` handles a single role.

Invariants:

- The acknowledgement is `applied` only after every role runs the revision, and `ready` only while every role is
  also healthy.
- When a reported level stops being true, the level is lowered in the same step, before any operation starts.
- A role that a new revision does not change keeps running and is acknowledged for the new revision.
- If new parameters are rejected or fail, the last good parameters keep running, and the acknowledgement reports the
  problem.
"""

from collections.abc import Iterable

import msgspec

from nodeagent.basedrole import acks, events, outage, role_state
from nodeagent.supervision import stop_order
from tiercast_core import names, role
from tiercast_core.document import long_stops
from tiercast_core.propagation.protocol import messages


class Machine:
    """The state machine for all roles of one worker process."""

    def __init__(self) -> None:
        self.slots: dict[names.RoleName, role_state.RoleMachine] = {}
        self._outages: dict[names.RoleName, outage.OutageTracker] = {}
        self._view: role.View | None = None
        self._recalled: dict[names.RoleName, events.DesiredRole] = {}
        self._latest: dict[names.RoleName, events.DesiredRole] = {}
        self._reported: acks.NodeAck | None = None
        self._ending = False
        self._delayed_stops: list[events.Stop] = []

    @property
    def deadline(self) -> float | None:
        """The time at which the caller must send the next `Tick` input, or None if no timer is running."""
        times = [item.deadline for item in self.slots.values()]
        times += (item.deadline for item in self._outages.values())
        return min((time for time in times if time is not None), default=None)

    def handle(self, event: events.Input, now: float) -> tuple[events.Output, ...]:
        """Handle one input; the caller must perform the outputs in order."""
        outputs = self._order_stops(self._dispatch(event, now))
        self.slots = {name: slot for name, slot in self.slots.items() if not slot.is_gone}
        if self._ending:
            self._outages = {}
            return (*self._report_draining(), *outputs) if self.slots else (*outputs, events.AllStopped())
        return (*self._report(now), *outputs)

    def _dispatch(self, event: events.Input, now: float) -> Iterable[events.Output]:
        match event:
            case events.Configured():
                return self._configure(event, now)
            case events.LastGoodLoaded(roles=roles, latest=latest):
                self._latest = {one.name: one for one in latest}
                self._recalled = {good.name: good for good in roles}
                return ()
            case events.MissingDownloadsChanged(roles=waiting):
                return [
                    output
                    for item in self.slots.values()
                    for output in item.set_missing_downloads(waiting.get(item.name, ""), now)
                ]
            case events.Retry(name=name):
                return [output for one in self.slots.values() if name in {"", one.name} for output in one.retry(now)]
            case events.Restart(name=name):
                slot = self.slots.get(name)
                return () if slot is None else slot.restart(now)
            case events.StopAll(is_pause=is_pause):
                self._ending = True
                return [output for item in self.slots.values() for output in item.stop(now, is_pause=is_pause)]
            case events.Tick():
                return [output for item in self.slots.values() for output in item.tick(now)]
            case _:
                slot = self.slots.get(event.name)
                return () if slot is None else slot.handle(event, now)

    def _order_stops(self, outputs: Iterable[events.Output]) -> tuple[events.Output, ...]:
        """Filter the outputs so that roles stop in the reverse of their `start_after` order.

        A role's `Stop` output is held back while another stopping role lists that role in `start_after`. A later
        call returns the delayed `Stop`.
        """
        candidates = (*self._delayed_stops, *outputs)
        if not any(isinstance(output, events.Stop) for output in candidates):
            return candidates
        stopping = {
            name: slot.running.start_after
            for name, slot in self.slots.items()
            if slot.running is not None and (slot.desired is None or slot.phase is role_state.Phase.STOPPING)
        }
        free = stop_order.first_to_stop(stopping)
        self._delayed_stops = [
            output for output in candidates if isinstance(output, events.Stop) and output.name not in free
        ]
        return tuple(output for output in candidates if output not in self._delayed_stops)

    def _configure(self, event: events.Configured, now: float) -> Iterable[events.Output]:
        if self._ending:
            return ()
        self._view = event.view
        wanted = {wanted_role.name: wanted_role for wanted_role in event.roles}
        for name in wanted.keys() - self.slots.keys():
            self.slots[name] = role_state.RoleMachine(name, self._recalled.get(name), self._latest.get(name))
        outputs: list[events.Output] = []
        for name, slot in sorted(self.slots.items()):
            slot.note_addresses(event.addresses, wanted.get(name))
            outputs += slot.note_confirmation(wanted.get(name), is_unconfirmed=event.view.is_unconfirmed)
            outputs += slot.set_desired(wanted.get(name), event.given_up, now, awaits=event.awaiting.get(name, ""))
            if slot.phase in (role_state.Phase.STARTING, role_state.Phase.UP, role_state.Phase.APPLYING):
                outputs.append(events.NotifyConfigured(name, event.view))
        return outputs

    def _report(self, now: float) -> tuple[events.AckReady, ...]:
        if self._view is None:
            return ()
        wanted = [slot for slot in self.slots.values() if slot.desired is not None]
        self._outages = {slot.name: self._outages.get(slot.name) or outage.OutageTracker() for slot in wanted}
        removed = [slot.ack() for slot in self.slots.values() if slot.desired is None and slot.drain_timeout_s]
        return self._report_roles([*(self._ack(slot, now) for slot in wanted), *removed])

    def _report_draining(self) -> tuple[events.AckReady, ...]:
        """Report a long stop of a worker process that is ending, and the end of that stop. The server agent waits only
        for a process that reports one.
        """
        reported = () if self._reported is None else self._reported.roles
        roles = [slot.ack() for slot in self.slots.values()]
        has_update = any(ack.code == long_stops.DRAINING for ack in (*roles, *reported))
        return self._report_roles(roles) if has_update else ()

    def _report_roles(self, roles: Iterable[messages.RoleAck]) -> tuple[events.AckReady, ...]:
        assert self._view is not None
        ack = acks.roll_up(self._view.version, self._view.digest, roles)
        if ack == self._reported:
            return ()
        self._reported = ack
        return (events.AckReady(ack),)

    def _ack(self, slot: role_state.RoleMachine, now: float) -> messages.RoleAck:
        ack, current = slot.ack(), self._outages[slot.name]
        current.observe(slot.phase, ack, now)
        return msgspec.structs.replace(ack, outage=current.kind) if current.kind else ack
