"""A role is ready only while the process of its current run is alive, whatever the order of events.

The three real state machines (role host, supervision, readiness) are connected as in a worker process. The test plays
the operating system: processes exit at any time, cleanup takes arbitrarily long, and probe results arrive late.
"""

import msgspec
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from nodeagent.basedrole import events, lifecycle
from nodeagent.roles import process_params
from nodeagent.roles.programs import readiness
from nodeagent.supervision import machine
from tiercast_core import effects, names, role
from tiercast_core.propagation.protocol import messages

NAME = names.RoleName("shop")
PLACE = (names.RoleTypeName("process"), names.ServerName("c1"), names.SiteName("central"), "127.0.0.1")
PROBES = (
    {"ready": {"after": "1s"}},
    {"ready": {"after": "1s"}, "restart": "on-failure"},
    {"ready": {"tcp": 80, "restart_after": 2}},
    {"ready": {"notify": True}, "health": {"tcp": 80, "restart_after": 1}},
    {"ready": {"done": True}},
)


class AnyOrder(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.now, self.revision, self.pids = 0.0, 0, 0
        self.host = lifecycle.Machine()
        self.ack: messages.RoleAck | None = None
        self.supervisor = machine.Machine(machine.Policy())
        self.readiness: readiness.Machine | None = None
        self.stopping = False
        self.alive: effects.ProcessId | None = None
        self.cleaning: effects.Exit | None = None
        self.succeeded = False
        self.observed = False
        """Whether the live process has shown that it is ready since its start or last reload."""
        self.since, self.generation = 0.0, 0
        self.probes: list[tuple[int, int]] = []
        """The epoch and the test's own generation of every probe that was ever started."""

    @initialize(probe=st.sampled_from(PROBES))
    def begin(self, probe):
        self.probe = probe
        self.new_revision(command=0, files=0)

    # --- the connections between the machines

    def to_host(self, event):
        for output in self.host.handle(event, self.now):
            match output:
                case events.AckReady(ack):
                    self.ack = ack.roles[0] if ack.roles else None
                case events.Start(_, wanted):
                    self.start(msgspec.convert(wanted.params, process_params.ProcessParams))
                case events.Apply(_, _, new):
                    self.apply(msgspec.convert(new.params, process_params.ProcessParams))
                case events.Stop():
                    self.stopping = True
                    self.to_readiness(readiness.Stopping())
                    self.to_supervisor(machine.SetDesired(machine.DesiredState.STOPPED))

    def start(self, params):
        self.readiness, self.probes, self.succeeded = readiness.Machine(params), [], False
        self.supervisor = machine.Machine(machine.Policy(restart=machine.Restart(params.restart_policy)))
        self.to_host(events.RoleStarted(NAME))
        self.to_supervisor(machine.SetDesired(machine.DesiredState.RUNNING))

    def apply(self, params):
        if self.readiness.process is None or not process_params.can_reload(self.readiness.params, params):
            self.to_host(events.RoleRestartNeeded(NAME))
            return
        self.must_show_readiness()
        self.to_readiness(readiness.Reloading())
        self.to_host(events.RoleAppliedHot(NAME))
        self.to_readiness(readiness.Reconfigured(params))

    def must_show_readiness(self):
        self.observed, self.since, self.generation = False, self.now, self.generation + 1

    def to_supervisor(self, event):
        for output in self.supervisor.handle(event, self.now):
            match output:
                case machine.Spawn():
                    assert self.alive is None
                    assert self.cleaning is None
                    self.pids += 1
                    self.alive = effects.ProcessId(self.pids, 0, "boot")
                    self.must_show_readiness()
                    self.to_supervisor(machine.Started(self.alive))
                case machine.ReportUp(process):
                    self.to_readiness(readiness.Spawned(process))
                case machine.ReportDown(wanted=False):
                    self.to_readiness(readiness.Idle(role.Report(role.Health.PROGRESSING, "restarting")))
                case machine.CrashLooping():
                    self.to_readiness(readiness.CrashLooping("crashes"))
                case machine.Finished(status):
                    self.succeeded = status == 0
                    self.to_readiness(readiness.Finished(None if status == 0 else "failed"))
        if self.stopping and self.supervisor.state is machine.State.STOPPED:
            self.stopping = False
            self.to_host(events.RoleStopped(NAME))

    def to_readiness(self, event):
        for output in self.readiness.handle(event, self.now):
            if isinstance(output, readiness.Probe):
                self.probes.append((output.epoch, self.generation))
            else:
                self.to_supervisor(machine.SetDesired(machine.DesiredState.STOPPED))
                self.to_supervisor(machine.SetDesired(machine.DesiredState.RUNNING))
        self.to_host(events.HealthReported(NAME, self.readiness.report))

    # --- what may happen

    @rule(command=st.integers(0, 1), files=st.integers(0, 2))
    def new_revision(self, command, files):
        params = {"command": [f"shop{command}"], "files": {"a": str(files)}, "reload": "SIGHUP", **self.probe}
        self.configure(events.DesiredRole(NAME, PLACE[0], params, *PLACE[1:]))

    def configure(self, *roles):
        self.revision += 1
        view = role.View(names.Version(1, self.revision), names.Digest("0" * 64), b"")
        self.to_host(events.Configured(view, roles))

    @rule(remove=st.booleans())
    def stop(self, remove):
        if remove:
            self.configure()
        else:
            self.to_host(events.Restart(NAME))

    @precondition(lambda self: self.alive)
    @rule(status=st.sampled_from((0, 1, -15)))
    def exit(self, status):
        self.cleaning, self.alive = effects.Exit(self.alive, status), None
        self.to_readiness(readiness.Exited(self.cleaning.process))

    @precondition(lambda self: self.cleaning)
    @rule()
    def finish_cleanup(self):
        ended, self.cleaning = self.cleaning, None
        self.to_supervisor(machine.Exited(ended))

    @precondition(lambda self: self.probes)
    @rule(age=st.integers(1, 3), problem=st.sampled_from((None, None, "no answer")))
    def probe_returns(self, age, problem):
        epoch, generation = self.probes[-min(age, len(self.probes))]
        self.observed |= problem is None and generation == self.generation and "tcp" in self.probe["ready"]
        self.to_readiness(readiness.Probed(epoch, problem))

    @rule()
    def notify(self):
        self.observed |= "notify" in self.probe["ready"]
        self.to_readiness(readiness.Notified(ready=True))

    @rule(seconds=st.sampled_from((0.5, 1.0, 61.0, 301.0)))
    def pass_time(self, seconds):
        self.now += seconds
        self.observed |= "after" in self.probe["ready"] and self.now >= self.since + 1
        self.to_readiness(readiness.Tick())
        self.to_supervisor(machine.Tick())
        self.to_host(events.Tick())

    # --- what must hold

    @invariant()
    def ready_implies_a_live_process_that_was_observed_in_the_current_run(self):
        for epoch, generation in self.probes[-4:]:
            if generation != self.generation:  # an outdated success may arrive after any step
                self.to_readiness(readiness.Probed(epoch, None))
        if self.ack is not None and self.ack.level is messages.Level.READY and not self.succeeded:
            assert self.alive is not None
            assert self.observed
            assert self.supervisor.state is machine.State.RUNNING

    @invariant()
    def a_run_with_restart_after_never_waits_without_a_deadline(self):
        if self.readiness.phase is readiness.Phase.WAITING and self.readiness.params.health_probe.restart_after:
            assert self.readiness.deadline > self.now


TestAnyOrder = AnyOrder.TestCase
TestAnyOrder.settings = settings(TestAnyOrder.settings, stateful_step_count=40)
