"""Tracks one worker process for the server agent: the process's state, its last acknowledgement, and whether it has
fallen back to its last good parameters.

The wanted state and the running state are stored separately. An acknowledgement is discarded when the process that
sent it exits.
"""

from nodeagent.servershell.workers import dormancy, replacement
from nodeagent.supervision import machine
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import applications, long_stops, references, topology
from tiercast_core.propagation.protocol import messages, versions

UNKNOWN = ("params", "unknown_type")
"""The error codes with which a worker process rejects a role type or parameters that it does not support."""
_POLICY = machine.Policy(stop_timeout_s=limits.NODE_STOP_TIMEOUT_S)


class Node:
    """The state of one worker process."""

    def __init__(self, name: names.NodeName) -> None:  # noqa: PLR0915 one statement for each attribute
        self.name = name
        self.process = machine.Machine(_POLICY)
        self.planned: topology.Node | None = None
        """The worker process as the accepted document describes it, or None if the process is no longer wanted."""
        self.last_planned: topology.Node | None = None
        """The last value of `planned` that was not None. It determines the stop order once the worker process is no
        longer wanted.
        """
        self.application = applications.DEFAULT
        """The application whose revision the process runs, or last ran."""
        self._ack: messages.AckState | None = None
        self.ready_periods: dict[str, object] = {}
        """For each ready role, an object that stays the same for as long as the role stays ready."""
        self.dormancy = dormancy.Dormancy()
        self.replacement = replacement.Replacement()
        self.link: names.LinkId | None = None
        """The newest connection of the running process. Messages on older connections are ignored."""
        self.has_lost_connection = False
        """Whether the running process has been connected, and no longer is."""
        self.given_up = ""
        """The reason why the worker process must start with its last good parameters. Empty for a normal start."""
        self.renewed = False
        """Whether a new configuration has arrived that the state machine supervising this process has not been notified
        about yet.
        """
        self.exit_problem = ""
        """How the process last exited. Set only while the process is unexpectedly down."""
        self.silent = ""
        """Why the process was killed as unresponsive. Cleared when it responds again."""
        self.restarts = 0
        self.restart_orders: dict[str, str] = {}
        """For each role, the number of the coordinator's last order to restart it that was passed to the process."""
        self.is_recovering = False
        """Whether the process has crashed, and its roles have not all been ready since."""
        self.adopted = False
        """Whether the worker process was started before the server agent restarted. Such a process may run an older
        release.
        """
        self.outdated = False
        """Whether the worker process runs an older release that does not support its roles, and must be restarted."""
        self.max_protocol = messages.PROTOCOL
        """The newest protocol version of the running process."""
        self.unreadable: tuple[str, ...] = ()
        """The keys of the server's document that the running process does not know. Such a process would crash on
        the document, so it keeps its earlier revision until it is restarted or its roles change.
        """
        self._has_new_roles = False
        """Whether the roles or their parameters have changed since the process was last offered a document."""
        self._unheard_since: float | None = None
        self._has_drained = False
        """Whether a role has been draining since the stop timeout of the process was last extended."""

    @property
    def ack(self) -> messages.AckState | None:
        """The last acknowledgement of the running process, or the one that stands in for a dormant process."""
        return self.dormancy.stand_in or self._ack

    @ack.setter
    def ack(self, ack: messages.AckState | None) -> None:
        self._ack = ack
        ready = () if ack is None else (one.role for one in ack.roles if one.health == "healthy" or one.serves)
        self.ready_periods = {name: self.ready_periods.get(name) or object() for name in ready}
        self.dormancy.on_report(ack)
        self._has_drained |= bool(self.draining)

    @property
    def draining(self) -> tuple[messages.RoleAck, ...]:
        """The acknowledgements of the roles that are in a long stop."""
        roles = () if self._ack is None else self._ack.roles
        return tuple(role for role in roles if role.code == long_stops.DRAINING)

    @property
    def is_being_replaced(self) -> bool:
        """Whether the process is outdated, and must stop because all of its programs restart."""
        return self.replacement.state is replacement.State.DUE

    @property
    def keeps_params_on_stop(self) -> bool:
        """See `Replacement.keeps_parameters`."""
        return not self.is_too_old and self.replacement.keeps_parameters(self.planned)

    @property
    def is_too_old(self) -> bool:
        """Whether the process is refused because of its protocol. `old_data.start_check` replaces such a process."""
        return self.max_protocol < versions.OLDEST

    @property
    def runs_only_jobs(self) -> bool:
        return self.planned is not None and all(role.type in references.JOBS for role in self.planned.roles)

    @property
    def can_exit_between_runs(self) -> bool:
        return self.runs_only_jobs and self.process.state is machine.State.RUNNING

    @property
    def deadline(self) -> float | None:
        """The next time at which `check_responsive` must be called, or None if no timer is running. The call is due
        when the worker process has not responded in time, or when a supervision timer expires.
        """
        if self._unheard_since is None:
            return self.process.deadline
        response_deadline = self._unheard_since + limits.READY_TIMEOUT_S
        return response_deadline if self.process.deadline is None else min(self.process.deadline, response_deadline)

    def check_responsive(self, now: float, stood_still_s: float) -> tuple[machine.Input, ...]:
        """Check whether the worker process is responsive, and return the resulting inputs for the state machine
        that supervises the process.

        `stood_still_s` is how long the server agent itself was suspended. That time does not count against the
        worker process.
        """
        self._extend_stop_while_draining(now)
        if self.process.state is not machine.State.RUNNING or self.link is not None or self.is_too_old:
            self._unheard_since = None
        elif self._unheard_since is None:
            self._unheard_since = now
        else:
            self._unheard_since += stood_still_s
            if now - self._unheard_since >= limits.READY_TIMEOUT_S:
                self._unheard_since = now  # and once more, if it does not end
                self.silent = f"sent no heartbeat for {limits.READY_TIMEOUT_S:g} s and was killed"
                return (machine.Unresponsive(), machine.Tick())
        return (machine.Tick(),)

    def _extend_stop_while_draining(self, now: float) -> None:
        """Do not kill a process that waits for a draining role. The process enforces that role's timeout itself, and
        a process that hangs loses its connection and with it its acknowledgement.
        """
        process = self.process
        if process.state is not machine.State.STOPPING:
            self._has_drained = bool(self.draining)
        elif self._has_drained and process.deadline is not None and now >= process.deadline:
            process.deadline, self._has_drained = now + limits.NODE_STOP_TIMEOUT_S, bool(self.draining)

    def on_hello(self, max_protocol: int, unreadable: tuple[str, ...]) -> None:
        """Record the protocol version of the running process, and the keys that it does not know in the document that
        it is about to be offered.
        """
        self.max_protocol = max_protocol
        self.unreadable = unreadable
        self._has_new_roles &= bool(unreadable)

    @property
    def cannot_read_new_document(self) -> bool:
        """Whether the process must be replaced, because it cannot read the document that changes its roles."""
        return bool(self.unreadable) and self._has_new_roles

    def on_connected(self, link: names.LinkId, ack: messages.AckState | None) -> None:
        """Record that the worker process has connected to the server agent, and store the acknowledgement that it
        sent.
        """
        self.link, self.silent, self._unheard_since = link, "", None
        self.has_lost_connection = False
        self.update_ack(ack)

    def on_disconnected(self) -> None:
        """Record that the worker process's connection has closed."""
        self.dormancy.on_disconnected(self._ack)
        self.has_lost_connection = self.has_lost_connection or self.link is not None
        self.link, self.ack = None, None

    def update_ack(self, ack: messages.AckState | None) -> None:
        """Store the worker process's latest acknowledgement.

        If the process runs an older release that does not support its roles' parameters, discard the
        acknowledgement and mark the process for replacement.
        """
        is_unsupported = ack is not None and any(
            role.outcome is messages.Outcome.REFUSED and role.code in UNKNOWN for role in ack.roles
        )
        self.outdated = self.adopted and is_unsupported
        self.ack = None if self.outdated else ack
        if ack is not None and ack.level is messages.Level.READY:
            self.is_recovering = False

    def plan(self, planned: topology.Node | None) -> None:
        """Record how the accepted document describes this worker process."""
        if planned != self.planned:
            if self.adopted and self.planned is not None and planned is not None:
                self.replacement.note_change(self.planned, planned, self._ack)
            self.on_configured()
            self._has_new_roles |= self.planned is not None
        self.planned, self.last_planned = planned, planned or self.last_planned

    @property
    def roles(self) -> tuple[names.RoleName, ...]:
        return () if self.planned is None else tuple(role.name for role in self.planned.roles)

    @property
    def claims(self) -> set[str]:
        """What no other worker process may use at the same time: the names, the data and the ports of its roles."""
        planned = () if self.last_planned is None else self.last_planned.roles
        ports = ((role.address, references.port(role.type, role.params)) for role in planned)
        return {
            *(ack.role for ack in self.draining),
            *(name for role in planned for name in (role.name, role.identity)),
            *(f"{address}:{port}" for address, port in ports if port),
        }

    def handle_outputs(self, outputs: tuple[machine.Output, ...]) -> tuple[machine.Output, ...]:
        """Handle the outputs of the state machine that supervises the worker process. Status reports are recorded
        here. The `Spawn` and `Signal` outputs are returned for the caller to carry out.
        """
        for output in outputs:
            match output:
                case machine.ReportUp():
                    self.exit_problem = ""
                case machine.ReportDown(wanted, detail):
                    self.adopted = self.has_lost_connection = False
                    self.replacement.reset()
                    self.ack, self.link = None, None
                    self.on_hello(messages.PROTOCOL, ())
                    self.exit_problem = "" if wanted else detail
                    self.restarts += not wanted
                    self.is_recovering = not wanted
                    if not wanted:
                        self.dormancy.end()
                case machine.CrashLooping(crashes, detail):
                    self.given_up = f"crashed {crashes} times in a row (last time: {detail})"
                case _:
                    pass
        return tuple(o for o in outputs if isinstance(o, machine.Spawn | machine.Signal))

    def on_configured(self) -> None:
        """Record that a new configuration has arrived. Earlier crashes do not count against the new
        configuration.
        """
        self.given_up, self.is_recovering = "", False
        self.renewed = True
        self.dormancy.end()

    def level_for(self, version: names.Version) -> messages.Level:
        """Return the worker process's progress with `version`, such as `applied` or `ready`. The result is
        `accepted` if the process has not reported on that version.
        """
        if self.ack is None or self.ack.version != version:
            return messages.Level.ACCEPTED
        return self.ack.level
