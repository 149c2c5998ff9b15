"""Drives the wait of a revision (`deferral`): passes on the time, and asks the programs, the site relay and the other
servers. The module is pure.

The scheduler's requests have negative ids, so that the agent does not pass their responses to its caller. A question
to a program has an odd id, and a request for a permit has an even one. Each application has its own scheduler, with its
own range of ids.
"""

import itertools
from collections.abc import Callable, Iterable, Mapping, Sequence

import msgspec

from nodeagent.servershell import events
from nodeagent.servershell.restarts import running, running_set
from tiercast import errors
from tiercast_core import names
from tiercast_core.document import applications
from tiercast_core.propagation import operations
from tiercast_core.propagation.child import subscriber
from tiercast_core.propagation.parent import requests, restart_permits
from tiercast_core.propagation.protocol import by_application, messages

_IDS = 1 << 40  # for the requests of one scheduler
_RETURN_ID = 1  # for giving a permit back; the ids of the questions begin at 3


class ChooseRevisionAgain(msgspec.Struct, frozen=True):
    """Tells the agent to choose again which revision the server runs."""


Output = requests.Output | events.AskPeers | events.AskPartners | ChooseRevisionAgain


class RestartScheduler:
    """Connects the wait of a revision to the rest of the server agent."""

    def __init__(
        self,
        revisions: running.RevisionTracker,
        parent: subscriber.Subscriber,
        asks: requests.RequestTracker,
        worker_link: Callable[[names.RoleName], names.LinkId | None],
        slot: int = 0,
    ) -> None:
        """`worker_link` returns the connection to the worker process of a role. `slot` selects the range of ids."""
        self.slot = slot
        self._running, self._deferral = revisions, revisions.deferral
        self._parent, self._asks, self._worker_link = parent, asks, worker_link
        self._reported: Mapping[names.RoleName, bool] | None = None
        """What the other servers have reported for the latest request, or None if they were not queried."""
        self._sent: restart_permits.Request | None = None
        """The latest request to the site relay."""

    def check_contact(self, now: float) -> list[Output]:
        """Note whether the server has lost or regained contact with the coordinator."""
        was_cut_off = self._running.is_cut_off
        self._running.is_cut_off = self._parent.stale_since(now) is not None
        return [] if self._running.is_cut_off == was_cut_off else [ChooseRevisionAgain()]

    def check_restart_conditions(
        self,
        wall: float,
        now: float,
        roles: Iterable[messages.RoleAck],
        *,
        is_doubtful: bool = False,
        reported: Sequence[messages.RoleAck] = (),
    ) -> list[Output]:
        """Check whether the waiting revision may start. `roles` are the roles that the server's ack lists, and
        `reported` are the latest reports of all roles.
        """
        failed = {ack.role for ack in roles if not ack.serves and ack.outcome is not messages.Outcome.OK}
        unready = {ack.role for ack in reported if not ack.serves and ack.level is not messages.Level.READY}
        active = {ack.role for ack in reported if ack.program and not ack.program.is_standby}
        self._deferral.check_conditions(wall, now, failed, is_doubtful=is_doubtful, unready=unready, active=active)
        return self._advance(now)

    def on_stock_changed(self, event: events.StoredItemsChanged) -> list[Output]:
        """Note which artifacts, releases or secrets the server holds."""
        self._running.stock[event.kind] = event.items
        is_waiting = self._deferral.schedule is not None or self._running.lacks_to_revert
        return [ChooseRevisionAgain()] if is_waiting else []

    def override_window(self, generation: int) -> int:
        """Let the waiting revision start outside its maintenance window. Return its number, or 0 if there is none."""
        waiting = self._deferral.schedule
        revision = 0 if waiting is None else waiting.revision
        self._running.opened = generation, revision
        return revision

    def on_response(self, answer: requests.Answered, now: float) -> list[Output]:
        """Handle the response of a program or of the site relay."""
        if -answer.id % _IDS == _RETURN_ID:
            return []  # if the return has failed, the permit expires
        number, text = -answer.id % _IDS // 2, answer.data.decode(errors="replace")
        if answer.id % 2:
            is_silent = answer.code not in {"", errors.NotAllowedError.code}
            reason = "its worker process does not respond" if is_silent else text
            self._deferral.on_program_response(number, reason, now)
        else:
            self._deferral.on_permit_response(number, None if answer.code else text, now, self._reported)
            if not (answer.code or text):
                return [*self._return_unused_permit(number, now), *self._advance(now)]
        return self._advance(now)

    def _return_unused_permit(self, number: int, now: float) -> list[Output]:
        """Give a permit back if the server keeps waiting, so that the relay does not hold the other replicas back. If
        nothing waits any more, the server may be restarting, and so it keeps the permit.
        """
        is_waiting = self._deferral.schedule is not None and not self._deferral.is_due
        if not is_waiting or self._sent is None or self._sent.number != number:
            return []
        owner, data = self._owner(_RETURN_ID), operations.PERMIT.encode_request(self._sent.as_return())
        return list(self._asks.ask(owner, self._parent.link, operations.PERMIT.name, "", data, now))

    def _advance(self, now: float) -> list[Output]:
        if self._deferral.is_due:
            return [ChooseRevisionAgain()]
        partners = self._deferral.partners_due_for_poll(now)
        polls = [events.AskPartners(partners, self._running.application)] if partners else []
        return [*polls, *self._ask_program(now), *self._ask_for_permit(now)]

    def on_partner_reports(self, event: events.PartnersResponded, now: float) -> list[Output]:
        """Handle the progress of the servers that share a rotated secret or a call."""
        calls = self._deferral.reported_calls
        self._deferral.on_partner_reports(event.reports, now)
        if self._running.earlier.record_partner_reports(event.reports) or calls != self._deferral.reported_calls:
            return [ChooseRevisionAgain()]
        return self._advance(now)

    def _ask_program(self, now: float) -> list[Output]:
        """Ask a program with `restart_when` whether it postpones the restart."""
        if (due := self._deferral.next_program_to_ask(now)) is None:
            return []
        number, role = due
        owner, verb = self._owner(2 * number + 1), operations.MAY_RESTART.name
        return list(self._asks.ask(owner, self._worker_link(role), verb, "", role.encode(), now))

    def _ask_for_permit(self, now: float) -> list[Output]:
        waiting = self._deferral.schedule
        if waiting is None or not (due := self._deferral.next_request(now)):
            return []
        self._reported = None
        if self._deferral.must_ask_peers(now):
            return [events.AskPeers(*due, waiting.peers)]
        return self._ask_relay(*due, now)

    def on_peer_reports(self, event: events.PeersResponded, now: float) -> list[Output]:
        """Pass the responses of the other servers on to the site relay."""
        self._reported = event.request.reported
        return self._ask_relay(event.number, self._deferral.with_usable_reports(event.request, now), now)

    def _ask_relay(self, number: int, request: restart_permits.Request, now: float) -> list[Output]:
        """Ask the site relay for permission to restart the server's replicas."""
        waiting, parent = self._deferral.schedule, self._parent.parent
        is_relay = waiting and parent and (parent.address, parent.port) in waiting.relays
        self._sent = msgspec.structs.replace(request, number=number)
        owner, data = self._owner(2 * number), operations.PERMIT.encode_request(self._sent)
        link = self._parent.link if is_relay else None
        return list(self._asks.ask(owner, link, operations.PERMIT.name, "", data, now))

    def _owner(self, number: int) -> requests.Requester:
        return requests.Requester(None, -(self.slot * _IDS + number))


class Schedulers:
    """Passes each input to the schedulers of the applications that it concerns."""

    def __init__(
        self,
        revisions: running_set.RevisionTrackers,
        parent: subscriber.Subscriber,
        asks: requests.RequestTracker,
        worker_link: Callable[[names.RoleName], names.LinkId | None],
    ) -> None:
        self._revisions, self._connections = revisions, (parent, asks, worker_link)
        self._known: dict[running.RevisionTracker, RestartScheduler] = {}
        self._slots = itertools.count()

    def _all(self) -> dict[running.RevisionTracker, RestartScheduler]:
        self._known = {
            one: self._known.get(one) or RestartScheduler(one, *self._connections, next(self._slots))
            for one in self._revisions.by_name.values()
        }
        return self._known

    def check_contact(self, now: float) -> list[Output]:
        """See `RestartScheduler.check_contact`."""
        return _merge_outputs(one.check_contact(now) for one in self._all().values())

    def check_restart_conditions(
        self,
        clock: events.WallClock,
        now: float,
        ack: messages.AckState,
        reported: Sequence[messages.RoleAck],
    ) -> list[Output]:
        """See `RestartScheduler.check_restart_conditions`. `ack` is the server's own ack."""
        return _merge_outputs(
            one.check_restart_conditions(
                clock.wall,
                now,
                by_application.ack_for_applications(ack, (revision.application,)).roles,
                is_doubtful=clock.is_doubtful,
                reported=reported,
            )
            for revision, one in self._all().items()
            if revision.deferral.schedule is not None
        )

    def on_stock_changed(self, event: events.StoredItemsChanged) -> list[Output]:
        """See `RestartScheduler.on_stock_changed`."""
        return _merge_outputs(one.on_stock_changed(event) for one in self._all().values())

    def override_window(self, generation: int) -> int:
        """Open the window of every application. Return the newest waiting revision, or 0 if there is none."""
        return max(one.override_window(generation) for one in self._all().values())

    def on_response(self, answer: requests.Answered, now: float) -> list[Output]:
        """See `RestartScheduler.on_response`."""
        return _merge_outputs(
            one.on_response(answer, now) for one in self._all().values() if one.slot == -answer.id // _IDS
        )

    def on_peer_reports(self, event: events.PeersResponded, now: float) -> list[Output]:
        """See `RestartScheduler.on_peer_reports`."""
        one = self._scheduler_for(event.request.application or applications.DEFAULT)
        return [] if one is None else one.on_peer_reports(event, now)

    def on_partner_reports(self, event: events.PartnersResponded, now: float) -> list[Output]:
        """See `RestartScheduler.on_partner_reports`."""
        one = self._scheduler_for(event.application)
        return [] if one is None else one.on_partner_reports(event, now)

    def _scheduler_for(self, application: str) -> RestartScheduler | None:
        revision = self._revisions.by_name.get(application)
        return None if revision is None else self._all()[revision]


def _merge_outputs(groups: Iterable[list[Output]]) -> list[Output]:
    """Join the outputs of several schedulers, so that the agent chooses its revisions only once."""
    outputs = [output for group in groups for output in group]
    others: list[Output] = [output for output in outputs if not isinstance(output, ChooseRevisionAgain)]
    return others if len(others) == len(outputs) else [*others, ChooseRevisionAgain()]
