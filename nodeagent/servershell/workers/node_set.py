"""Starts and stops worker processes, one step at a time, until they match the configuration document. The module is
pure.

`core` passes in the wanted processes and the process events. A worker process is stopped only if it is known to be
unwanted or if the server is stopping. No process starts while an unwanted process is still running, unless
that process only waits for a draining role and the new process needs neither its data nor its ports. A process
waits for an unwanted process of another application only if it needs that process's data or ports.
"""

from collections.abc import Iterable, Mapping

import msgspec

from nodeagent.servershell import events
from nodeagent.servershell.workers import dormancy, node, node_refresh, reconcile, replacement
from nodeagent.supervision import machine, stop_order
from tiercast.common import limits
from tiercast_core import effects, names
from tiercast_core.document import applications, topology
from tiercast_core.propagation.protocol import messages

_UNKNOWN = names.NO_VERSION, ""
Output = events.AssessChange | events.SpawnNode | events.SignalNode | events.NodeGone | events.AllStopped


class ReconcileResult(msgspec.Struct, frozen=True):
    """The result of one step in starting and stopping worker processes. `settled` means that no unwanted process is
    running any more, so the wanted processes may receive their configuration.
    """

    outputs: tuple[Output, ...]
    settled: bool
    proceeding: frozenset[str] = frozenset()
    """The applications whose processes may receive their configuration although the server has not settled."""


class WorkerSet:
    """Tracks and controls all worker processes of a server."""

    def __init__(self) -> None:
        self.nodes: dict[names.NodeName, node.Node] = {}
        self.began = False
        self.trust = b""
        """The signed list of trusted keys that each new worker process receives."""
        self.refresh = node_refresh.RollingRestart()
        self.waits = False
        """Whether the server agent does not yet know which worker processes are wanted. Until it knows, the
        existing processes keep running.
        """
        self.stock: Mapping[str, frozenset[str]] = {}
        """The stored artifacts and secrets; see `Running.stock`."""
        self._revisions: dict[str, tuple[names.Version, str]] = {}
        """The version and the time zone of the revision that each application runs."""
        self._awaited: set[str] = set()
        """The roles that other roles list in `start_after`. Only a running process can mark such a role as ready."""
        self._stopping = False
        self._resting = False
        self._looked = 0.0
        self._stops_began: float | None = None
        self._was_draining = False
        self._stop_order_deadline: float | None = None
        """The time at which all delayed stops proceed regardless of `start_after`, or None if no stop is being
        delayed.
        """

    @property
    def deadlines(self) -> list[float]:
        """The times at which the worker processes must next be checked."""
        times = (self._stop_order_deadline, *(item.deadline for item in self.nodes.values()))
        return [due for due in times if due is not None]

    @property
    def is_stopping(self) -> bool:
        """Whether the server has been asked to stop."""
        return self._stopping

    @property
    def is_running(self) -> bool:
        """Whether the wanted worker processes are being kept running."""
        return self.began and not (self._stopping or self._resting)

    def plan(self, planned: Iterable[topology.Node], owners: Mapping[names.NodeName, str] | None = None) -> None:
        """Set the worker processes that the accepted document wants on this server. `owners` has their applications."""
        by_name = {entry.name: entry for entry in planned}
        roles = (role for entry in by_name.values() for role in entry.roles)
        self._awaited = {name for role in roles for name in stop_order.start_after(role.type, role.params)}
        for name, worker in self.nodes.items():
            worker.plan(by_name.get(name))
        for name, item in by_name.items():
            if name not in self.nodes:
                self.nodes[name] = node.Node(name)
                self.nodes[name].planned = self.nodes[name].last_planned = item
            self.nodes[name].application = (owners or {}).get(name, applications.DEFAULT)

    def handle_event(
        self,
        event: events.NodeAdopted
        | events.NodeStarted
        | events.NodeNotStarted
        | events.NodeExited
        | events.JobsIdle
        | events.JobDue
        | events.ChangeAssessed
        | events.ReplaceNode,
        now: float,
    ) -> list[Output]:
        """Handle the report that a worker process was adopted, has started, could not be started, has exited, is
        idle, is needed again or is to be replaced.
        """
        match event:
            case events.NodeAdopted(name, process):
                item = self.nodes.setdefault(name, node.Node(name))
                item.adopted = True
                return self._translate_supervisor_outputs(name, item.process.handle(machine.Adopted(process), now))
            case events.NodeStarted(name, process):
                return self._handle_process_event(name, machine.Started(process), now)
            case events.NodeNotStarted(name, detail):
                return self._handle_process_event(name, machine.SpawnFailed(detail), now)
            case events.NodeExited(name, ended):
                return self._on_exited(name, ended, now)
            case events.JobsIdle() | events.JobDue():
                return self._change_dormancy(event)
            case events.ChangeAssessed() | events.ReplaceNode():
                self._note_replacement(event)
                return []

    def _note_replacement(self, event: events.ChangeAssessed | events.ReplaceNode) -> None:
        if isinstance(event, events.ReplaceNode):
            self.nodes[event.name].replacement.mark_due()
            self.nodes[event.name].ack = None
        elif (item := self.nodes.get(event.planned.name)) is not None and item.planned == event.planned:
            item.replacement.note_assessment(restarts=event.restarts)

    def _replace_between_runs(self, item: node.Node) -> list[Output]:
        """Let a process exit as soon as its jobs are idle. Without a stand-in, a new process follows immediately."""
        assert item.process.process is not None
        item.replacement.reset()
        item.dormancy.ask_to_leave()
        item.dormancy.end()
        return [events.SignalNode(item.name, item.process.process, machine.SIGUSR1, group=False)]

    @property
    def applications_on_hold(self) -> frozenset[str]:
        """The applications whose processes must not receive their configuration yet; see `replacement`."""
        return frozenset(
            item.application for item in self.nodes.values() if item.replacement.state is replacement.State.ASSESSING
        )

    def _advance_replacements(self) -> list[Output]:
        """Take the next step for each outdated worker process whose programs may restart."""
        outputs: list[Output] = []
        for item in self.nodes.values():
            if not item.adopted or item.planned is None or item.ack is None:
                continue
            if item.replacement.state is replacement.State.DUE:
                continue
            if not node_refresh.is_outdated(item):
                item.replacement.reset()
                continue
            if item.replacement.state is replacement.State.REQUESTED and item.can_exit_between_runs:
                outputs += self._replace_between_runs(item)
                continue
            stock = frozenset[str]().union(*self.stock.values())
            outputs += item.replacement.advance(item.planned, item.ack, stock)
            if item.is_being_replaced:
                item.ack = None
        return outputs

    def _on_exited(self, name: names.NodeName, ended: effects.Exit, now: float) -> list[Output]:
        item = self.nodes.get(name)
        if item is not None and item.dormancy.is_leaving and item.process.process == ended.process:
            item.on_disconnected()
            item.dormancy.on_exited()
            # no signal is needed any more
            item.process.handle(machine.SetDesired(machine.DesiredState.STOPPED), now)
        return self._handle_process_event(name, machine.Exited(ended), now)

    def _change_dormancy(self, event: events.JobsIdle | events.JobDue) -> list[Output]:
        item = self.nodes.get(event.name)
        if item is not None and isinstance(event, events.JobDue):
            item.dormancy.resume()
        elif item is not None and item.process.process is not None and self.may_become_dormant(item):
            item.dormancy.ask_to_leave()
            return [events.SignalNode(item.name, item.process.process, machine.SIGUSR1, group=False)]
        return []

    def may_become_dormant(self, item: node.Node) -> bool:
        """Return whether a worker process could exit without any effect on the server's state or its other roles."""
        return (
            item.can_exit_between_runs
            and not (item.dormancy.is_leaving or item.dormancy.stand_in)
            and dormancy.is_healthy(item.ack)
            and item.level_for(self._revisions.get(item.application, _UNKNOWN)[0]) is messages.Level.READY
            and self._awaited.isdisjoint(item.roles)
        )

    def set_revision(
        self,
        version: names.Version,
        digest: names.Digest,
        timezone: str,
        application: str = applications.DEFAULT,
    ) -> None:
        """Pass the revision that an application runs to its dormant worker processes. Call this method after `plan`."""
        has_other_zone = timezone != self._revisions.get(application, (version, timezone))[1]
        for item in (item for item in self.nodes.values() if item.application == application):
            if has_other_zone or not self._awaited.isdisjoint(item.roles):
                item.dormancy.end()
            item.dormancy.set_revision(version, digest)
        self._revisions[application] = version, timezone

    def stop(self) -> None:
        """Stop every worker process, and then the server agent."""
        self._stopping = True

    def set_suspended(self, *, on: bool) -> None:
        """If `on` is true, stop every worker process and keep them stopped while the server agent keeps running. If
        `on` is false, let the processes start again.
        """
        self._resting = on

    def check_responsive(self, now: float) -> list[Output]:
        """Check whether every worker process is responsive. If the server agent itself was suspended, that time
        does not count towards a worker process's timeout.
        """
        elapsed_s, self._looked = now - self._looked, now
        outputs: list[Output] = []
        for name, item in list(self.nodes.items()):
            for event in item.check_responsive(now, elapsed_s if elapsed_s > limits.SILENT_S else 0.0):
                outputs += self._translate_supervisor_outputs(name, item.process.handle(event, now))
        return outputs

    def _handle_process_event(self, name: names.NodeName, event: machine.Input, now: float) -> list[Output]:
        item = self.nodes.get(name)
        return [] if item is None else self._translate_supervisor_outputs(name, item.process.handle(event, now))

    def _translate_supervisor_outputs(
        self, name: names.NodeName, machine_outputs: tuple[machine.Output, ...]
    ) -> list[Output]:
        item = self.nodes[name]
        outputs: list[Output] = []
        for output in item.handle_outputs(machine_outputs):
            match output:
                case machine.Spawn():
                    outputs.append(
                        events.SpawnNode(name, item.given_up, self.trust, item.dormancy.stand_in is not None)
                    )
                case machine.Signal(process, machine.SIGTERM, _) if item.keeps_params_on_stop:
                    outputs.append(events.SignalNode(name, process, machine.SIGUSR1, group=False))
                case machine.Signal(process, signal, group):
                    outputs.append(events.SignalNode(name, process, signal, group))
                case _:
                    pass
        return outputs

    def converge(self, now: float) -> ReconcileResult:
        """Take the next step in starting the wanted worker processes and stopping the unwanted ones."""
        idle = self._stopping or self._resting
        self._stop_order_deadline = None
        if not self.began or (self.waits and not idle):
            return ReconcileResult((), settled=False)
        restarting = None if idle else self.refresh.next_to_stop(self.nodes)
        outputs = [] if idle else self._advance_replacements()
        wanted = frozenset(
            name
            for name, item in self.nodes.items()
            if item.planned is not None and not (idle or name == restarting or item.is_being_replaced)
        )
        actions = reconcile.reconcile(wanted, {n: item.process.state for n, item in self.nodes.items()})
        for name in self._workers_allowed_to_stop(actions.stop, now):
            stop = machine.SetDesired(machine.DesiredState.STOPPED)
            outputs += self._translate_supervisor_outputs(name, self.nodes[name].process.handle(stop, now))
        proceeding = frozenset[str]()
        if actions.stop and not idle:
            actions, proceeding = self._actions_while_stopping(actions.stop, wanted)
        for name in self.nodes.keys() - wanted:
            self.nodes[name].dormancy.end()
        outputs += self._start(actions.start, now)
        for name in sorted(self.nodes):
            if self.nodes[name].renewed:
                self.nodes[name].renewed = False
                outputs += self._translate_supervisor_outputs(
                    name, self.nodes[name].process.handle(machine.ParamsChanged(), now)
                )
            item = self.nodes[name]
            if name in wanted and (item.outdated or item.cannot_read_new_document):
                outputs += self._replace(name, now)
        if not actions.settled:
            return ReconcileResult(tuple(outputs), settled=False, proceeding=proceeding)
        return self._finish_step(outputs, wanted)

    def _start(self, missing: Iterable[names.NodeName], now: float) -> list[Output]:
        outputs: list[Output] = []
        for item in map(self.nodes.__getitem__, missing):
            if not (item.dormancy.is_dormant or item.application in self.applications_on_hold):
                run = machine.SetDesired(machine.DesiredState.RUNNING)
                outputs += self._translate_supervisor_outputs(item.name, item.process.handle(run, now))
        return outputs

    def _actions_while_stopping(
        self, stopping: tuple[names.NodeName, ...], wanted: frozenset[names.NodeName]
    ) -> tuple[reconcile.Actions, frozenset[str]]:
        """Return the actions for the wanted processes while others are stopping, and the applications that need not
        wait. Nothing is known about an adopted process that was never wanted, so all applications wait for it.
        """
        by_application = {}
        for application in sorted({item.application for item in self.nodes.values()}):
            own = frozenset(name for name in wanted if self.nodes[name].application == application)
            needed = {claim for name in own for claim in self.nodes[name].claims}
            awaited = [
                item.name
                for item in map(self.nodes.__getitem__, stopping)
                if item.application == application or not (item.last_planned and needed.isdisjoint(item.claims))
            ]
            actions = reconcile.reconcile(own, {name: self.nodes[name].process.state for name in (*own, *awaited)})
            by_application[application] = self._actions_while_draining(actions, own) if awaited else actions
        proceeding = frozenset(name for name, actions in by_application.items() if actions.settled)
        start = tuple(name for actions in by_application.values() for name in actions.start)
        return reconcile.Actions((), start, len(proceeding) == len(by_application)), proceeding

    def _actions_while_draining(
        self, actions: reconcile.Actions, wanted: frozenset[names.NodeName]
    ) -> reconcile.Actions:
        """Return the actions for the wanted processes, which do not wait for a long stop. The unwanted processes that
        have not been asked to stop yet are those that a draining role depends on.
        """
        leaving = [self.nodes[name] for name in actions.stop]
        if not all(item.draining or item.process.state is machine.State.RUNNING for item in leaving):
            return actions
        held = {claim for item in leaving for claim in item.claims}
        states = {name: self.nodes[name].process.state for name in wanted}
        blocked = {name for name in wanted if not held.isdisjoint(self.nodes[name].claims)}
        if any(states[name] is not machine.State.STOPPED for name in blocked):
            return actions  # a running process would start the role as soon as it gets the configuration
        return reconcile.reconcile(wanted - blocked, {name: states[name] for name in wanted - blocked})

    def _workers_allowed_to_stop(self, unwanted: tuple[names.NodeName, ...], now: float) -> list[names.NodeName]:
        """Return the unwanted worker processes that may stop now. A process may stop if no other unwanted process
        depends on it through `start_after`.
        """
        if not unwanted:
            self._stops_began = None
            return []
        is_draining = any(self.nodes[name].draining for name in unwanted)
        if self._stops_began is None or is_draining or self._was_draining:
            self._stops_began = now
        self._was_draining = is_draining
        deadline = self._stops_began + limits.NODE_STOP_TIMEOUT_S
        roles = {name: plan.roles if (plan := self.nodes[name].last_planned) else () for name in unwanted}
        hosts: dict[str, str] = {role.name: name for name, hosted in roles.items() for role in hosted}
        free = stop_order.first_to_stop(
            {
                name: [
                    hosts.get(other, "") for role in hosted for other in stop_order.start_after(role.type, role.params)
                ]
                for name, hosted in roles.items()
            }
        )
        if now >= deadline or len(free) == len(unwanted):
            return list(unwanted)
        self._stop_order_deadline = deadline
        return sorted(free)

    def _replace(self, name: names.NodeName, now: float) -> list[Output]:
        """Restart a worker process that runs an older release, so that it runs the same release as the server
        agent.
        """
        self.nodes[name].adopted = self.nodes[name].outdated = False
        self.nodes[name].ack, self.nodes[name].unreadable = None, ()
        outputs: list[Output] = []
        for wanted in (machine.DesiredState.STOPPED, machine.DesiredState.RUNNING):
            outputs += self._translate_supervisor_outputs(
                name, self.nodes[name].process.handle(machine.SetDesired(wanted), now)
            )
        return outputs

    def _finish_step(self, outputs: list[Output], wanted: frozenset[names.NodeName]) -> ReconcileResult:
        """Clean up once all unwanted worker processes have stopped. If the server is shutting down, report that the
        server agent may exit. Otherwise, stop tracking the unwanted processes and request the deletion of their
        directories.
        """
        if self._stopping:
            self._stopping = False
            self.began = False
            return ReconcileResult((*outputs, events.AllStopped()), settled=False)
        stopped = (name for name, item in self.nodes.items() if item.process.state is machine.State.STOPPED)
        unwanted = [name for name in stopped if name not in wanted and not self._resting]
        for name in unwanted:
            del self.nodes[name]
        return ReconcileResult((*outputs, *(events.NodeGone(name) for name in unwanted)), settled=True)
