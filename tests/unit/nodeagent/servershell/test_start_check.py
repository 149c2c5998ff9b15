"""What a new server agent does about the state that an earlier release has left."""

import types

import anyio
import msgspec
import pytest

from nodeagent.servershell import events as shell_events
from nodeagent.servershell import upgrader
from nodeagent.servershell.old_data import start_check
from nodeagent.servershell.upgrades import upgrade
from nodeagent.supervision import machine, unreviewed_roles
from tests.released import releases
from tests.security import cluster
from tests.support import builders, conditions
from tiercast.common import clock, limits
from tiercast_core import effects, names, role
from tiercast_core.document import changed_behaviour, expansion, topology
from tiercast_core.propagation.protocol import events, messages, versions

SHARED = {"node": "shop"}
PREVIOUS = releases.PREVIOUS.version
ON_PROBATION = upgrade.State("9.0.0", PREVIOUS, upgrade.ProbationBaseline())


def program(*words, **params):
    return {"type": "process", "params": {"command": ["run", *words], **params}}


@pytest.mark.parametrize(
    ("roles", "is_affected"),
    [
        ({"a": program("${site}")}, True),
        ({"a": program("{state}")}, True),
        ({"a": program("{{role}}")}, True),
        ({"a": program() | SHARED, "b": program() | SHARED}, True),
        ({"a": program("{site}", "${HOME}")}, False),
        ({"a": program() | SHARED, "b": program(user="nobody") | SHARED}, False),
        ({"a": program(), "b": program()}, False),
    ],
)
def test_only_some_programs_depend_on_mode_0_1(roles, is_affected):
    def change(plain):
        plain["roles"] |= roles
        plain["structure"]["north"]["n1"] += list(roles)

    workers = topology.nodes(expansion.expand(builders.modify(change)), "n1")
    assert any(changed_behaviour.programs_of_first_release(worker.roles) for worker in workers) is is_affected


class Server:
    """An agent that has adopted its worker processes."""

    def __init__(self, root, state=None):
        self.made, self.signals, self.state = cluster.Cluster(), [], state
        self.shell = self.made.shell()
        self.shell.upgrade = state and upgrade.Progress("", state)
        self.processes = {name: effects.ProcessId(100 + n, 1, "boot") for n, name in enumerate(self.shell.nodes)}
        for name, process in self.processes.items():
            self.feed(shell_events.NodeStarted(name, process))
            self.shell.nodes[name].adopted = True
        self.check = start_check.StartCheck(root, self.shell, self.feed)

    def feed(self, event, now=1.0):
        outputs = self.shell.handle(event, now)
        self.signals += [(one.name, one.signal) for one in outputs if isinstance(one, shell_events.SignalNode)]

    def greet(self, max_protocol):
        for link, name in enumerate(self.processes, 10):
            hello = self.made.hello(cluster.KINDS.NODE, name, max_protocol=max_protocol)
            cluster.come(self.shell, names.LinkId(link), f"process {link}", hello, 1.0)

    def returns(self):
        """Return whether the upgrader ends the probation."""
        installed = types.SimpleNamespace(
            platform="", installed_version=str, read=lambda: self.state, write=lambda one: setattr(self, "state", one)
        )
        sources = (None, types.SimpleNamespace(set_needed_versions=list), self.check)
        return upgrader.Upgrader(installed, self.shell, sources, clock.SystemClock(), self.feed).return_if_obstructed()


@pytest.fixture(autouse=True)
def _short_polls(monkeypatch):
    monkeypatch.setattr(start_check, "POLL_S", 0.001)


@pytest.mark.anyio
async def test_an_old_worker_fails_the_probation_and_keeps_running(tmp_path):
    server = Server(tmp_path, ON_PROBATION)
    assert "has not connected" in server.check.describe_wait()
    assert not server.returns()
    server.greet(versions.OLDEST - 1)
    with anyio.move_on_after(0.05):
        await server.check.run()
    assert server.returns()
    assert (server.state.current, server.state.trial, server.signals) == (PREVIOUS, None, [])
    assert "`tiercast upgrade refresh`" in server.state.failure.cause


def test_a_worker_of_the_previous_release_passes_the_probation(tmp_path):
    server = Server(tmp_path, ON_PROBATION)
    server.greet(versions.OLDEST)
    assert (server.check.describe_wait(), server.returns()) == ("", False)


def test_an_old_worker_fails_the_probation_of_every_later_upgrade(tmp_path):
    server = Server(tmp_path, msgspec.structs.replace(ON_PROBATION, previous="8.0.0"))
    server.greet(versions.OLDEST - 1)
    assert server.returns()


def test_an_upgrade_that_skips_a_release_names_that_release(tmp_path):
    server = Server(tmp_path, msgspec.structs.replace(ON_PROBATION, previous=releases.ALL[-2].version))
    assert server.returns()
    assert server.state.failure.cause.startswith(f"upgrade to {PREVIOUS} first")


@pytest.mark.anyio
async def test_without_a_probation_old_workers_are_stopped_one_at_a_time_and_never_killed(tmp_path):
    server = Server(tmp_path)
    assert len(server.processes) > 1
    server.greet(versions.OLDEST - 1)
    for second in range(1, 2 * int(limits.READY_TIMEOUT_S)):
        server.feed(events.Tick(), float(second))
    assert server.signals == []
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(server.check.run)
        for count in range(1, len(server.processes) + 1):
            await conditions.eventually(lambda count=count: len(server.signals) >= count)
            await anyio.sleep(0.05)
            assert [signal for _name, signal in server.signals] == [machine.SIGTERM] * count
            name = server.signals[-1][0]
            # The agent kills what the process has left in its group, which this test does not record.
            server.shell.handle(shell_events.NodeExited(name, effects.Exit(server.processes[name], 0)), 1.0)
            await anyio.sleep(0.05)
            assert len(server.signals) == count, "the next process waits until this one is ready"
            content = server.shell.content
            ready = (messages.Level.READY, messages.Outcome.OK, names.Epoch(1, 1))
            server.shell.nodes[name].ack = messages.AckState(content.version, content.digest, *ready)
    assert {name for name, _signal in server.signals} == set(server.processes)


@pytest.mark.anyio
@pytest.mark.parametrize("mode", [None, "0.1", "0.2"])
async def test_the_server_records_that_it_is_in_no_mode(tmp_path, mode):
    if mode:
        (tmp_path / "compatibility").write_text(mode)
    (tmp_path / "mode-0.6-commands").touch()
    server = Server(tmp_path)
    server.greet(messages.PROTOCOL)
    await server.check.run()
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {"compatibility": "off"}
    assert server.signals == []


def test_an_unreviewed_role_is_refused_until_its_parameters_change(tmp_path):
    unreviewed_roles.add(tmp_path, "sign", {"command": ("a",), "user": ""}, "the cause")
    unreviewed_roles.release_if_changed(tmp_path, "sign", {"user": "", "command": ["a"]})
    with pytest.raises(role.RoleRefusedError, match="the cause"):
        unreviewed_roles.check(tmp_path, "sign")
    unreviewed_roles.release_if_changed(tmp_path, "sign", {"user": "", "command": ["b"]})
    unreviewed_roles.check(tmp_path, "sign")
