"""`Local.settings` and `kv exec --local`, with the agent's real socket and copy of the published keys."""

import asyncio
import contextlib
import dataclasses
import os
import queue
import subprocess
import sys
import time
import types

import anyio.from_thread
import pytest

import tiercast
from nodeagent.servershell.local import local_keys, view_socket
from tests.simulation.published_keys import SIGNER
from tests.support import conditions, installation
from tiercast import aio
from tiercast.common import clock, key_types, limits
from tiercast.settings import live, reports, sources
from tiercast_core.hop.keys import replica
from tiercast_core.propagation.keys import hash_tree, origin
from tiercast_core.settings import program_problems

pytestmark = pytest.mark.integration


@dataclasses.dataclass
class Tax:
    rate: int = 0


@dataclasses.dataclass
class Shop:
    price: int = 0
    tax: Tax = dataclasses.field(default_factory=Tax)


class Agent:
    def __init__(self, portal, folder):
        self.path, self.revision = str(folder / "view.sock"), 0
        self.acks, self.refuses, self.roles = [], False, {"", "till"}
        self._portal, self._folder, self._published = portal, folder, ()
        self.start()

    def start(self):
        self._task, _ = self._portal.start_task(self._serve)

    def stop(self):
        self._task.cancel()
        conditions.until(lambda: not conditions.listens(self.path))

    async def _serve(self, task_status):
        self._copy = replica.Replica(self._folder, clock.SystemClock())
        await self._copy.load()
        keys = types.SimpleNamespace(reader=local_keys.Reader(self._copy, lambda: self._published))
        await view_socket.LocalViewServer(lambda: None, keys, reports=self).serve(self.path, task_status=task_status)

    def record(self, ack, _sender, _allowed):
        self.acks.append(ack)
        if self.refuses:
            raise tiercast.UsageError("the report is refused")
        if ack.role not in self.roles:
            raise tiercast.NotAllowedError("the role in the report does not run as this user")

    def await_ack(self, **fields):
        def find():
            return [ack for ack in self.acks if all(getattr(ack, name) == fields[name] for name in fields)]

        return conditions.until(find, lambda: f"a report has {fields}, unlike {self.acks}")[0]

    def publish(self, price, rate=1, prefix="shop/", age_s=0.0, markers=()):
        """Replace the server's copy with the next revision."""
        self.revision, self._published = self.revision + 1, (f"/kv/{prefix}".encode(),)
        values = {b"/kv/shop/price": price, b"/kv/shop/tax/rate": rate} | {one.encode(): "" for one in markers}
        entries = [hash_tree.Entry(key, str(value).encode(), 1, self.revision, 1) for key, value in values.items()]
        source = origin.Origin({"north": self._published}, entries, self.revision)
        snapshot = source.snapshot("north", origin.Signer(1, 1, SIGNER.sign), time.monotonic() - age_s)
        self._portal.call(self._copy.offer, snapshot)
        self._portal.call(self._copy.store)
        return self.revision


@pytest.fixture
def agent(tmp_path_factory, monkeypatch):
    with anyio.from_thread.start_blocking_portal() as portal:
        running = Agent(portal, tmp_path_factory.mktemp("agent"))
        monkeypatch.setenv("TIERCAST_SOCKET", running.path)
        yield running
        running.stop()


@pytest.fixture
def local(agent, monkeypatch):
    monkeypatch.setattr(live, "POLL_S", 0.05)
    monkeypatch.setattr(live, "RETRY_S", 0.05)
    with contextlib.closing(tiercast.Local()) as client:
        yield client


def test_settings_follow_whole_revisions_through_a_restart_of_the_agent(agent, local):
    seen = queue.SimpleQueue()
    agent.publish(10, 10)
    settings = local.settings("shop/", Shop, on_change=seen.put)
    assert settings.current == Shop(10, Tax(10))
    agent.publish(11, 11)
    assert seen.get(timeout=conditions.EFFECT_S) == Shop(11, Tax(11))
    agent.stop()
    assert isinstance(conditions.until(lambda: settings.error), tiercast.UnreachableError)
    agent.start()
    conditions.until(lambda: settings.error is None)
    revision = agent.publish(12, 12)
    assert (seen.get(timeout=conditions.EFFECT_S), settings.revision) == (Shop(12, Tax(12)), revision)


def test_a_program_acknowledges_to_its_agent_and_again_after_the_agents_restart(agent, local, monkeypatch):
    monkeypatch.setenv("TIERCAST_ROLE", "till")
    monkeypatch.setattr(reports.AgentReports, "send", lambda *both, send=reports.AgentReports.send: 3600 + send(*both))
    good = agent.publish(10)
    settings = local.settings("shop/", Shop)
    agent.await_ack(prefix="/kv/shop/", role="till", pid=os.getpid(), revision=good, keys=2, rejected=0)
    bad = agent.publish("many")
    assert "price" in agent.await_ack(revision=good, rejected=bad).reason
    agent.stop()
    agent.acks.clear()
    agent.start()
    agent.await_ack(revision=good, rejected=bad)
    agent.roles.remove("till")
    agent.await_ack(role="", revision=agent.publish(11), rejected=0)
    settings.close()
    agent.await_ack(closed=True, rejected=0)


def test_an_agent_that_refuses_reports_gets_one_report_for_each_change_and_causes_no_warning(
    agent, local, caplog, monkeypatch
):
    monkeypatch.setattr(reports.readers, "REPORT_S", 3600)
    agent.refuses, revisions = True, [agent.publish(10)]
    with local.settings("shop/", Shop) as settings:
        for price in (11, 12):
            agent.await_ack(revision=revisions[-1])
            revisions.append(agent.publish(price))
        conditions.until(lambda: len(agent.acks) >= 2 * len(revisions))
        full, reduced = agent.acks[::2], agent.acks[1::2]  # the cause could be a field that the previous release lacks
        assert reduced == [ack.for_previous_release() for ack in full]
        assert ([ack.revision for ack in full], settings.error, caplog.messages) == (revisions, None, [])


@dataclasses.dataclass
class StrictShop(Shop):
    __qualname__ = "Shop"  # the same class in another release

    def __post_init__(self):
        if self.price < 100:
            raise ValueError("the price is too low")


def test_a_roles_program_starts_with_its_last_valid_settings_only_if_the_keys_are_invalid(
    agent, local, tmp_path, monkeypatch
):
    monkeypatch.setenv("TIERCAST_SETTINGS_CACHE", str(tmp_path / "kept"))
    good = agent.publish(10)
    local.settings("shop/", Shop).close()
    with pytest.raises(tiercast.InvalidSettingsError):
        local.settings("shop/", StrictShop)
    bad = agent.publish("many")
    with local.settings("shop/", Shop) as settings:
        assert (settings.current.price, type(settings.error)) == (10, tiercast.InvalidSettingsError)
        agent.await_ack(revision=good, rejected=bad)
    for cache in (None, tmp_path / "own"):
        with pytest.raises(tiercast.InvalidSettingsError):
            local.settings("shop/", Shop if cache else StrictShop, cache=cache)
    with monkeypatch.context() as changed:
        changed.setenv("TIERCAST_SOCKET", str(tmp_path / "missing.sock"))
        with pytest.raises(tiercast.UnreachableError):
            tiercast.Local().settings("shop/", Shop)
    monkeypatch.setenv("TIERCAST_SETTINGS_CACHE", "")
    with pytest.raises(tiercast.InvalidSettingsError):
        local.settings("shop/", Shop)


def test_a_new_worker_starts_with_the_settings_that_its_predecessor_has_kept(agent, local, monkeypatch):
    monkeypatch.setattr(reports, "program_name", lambda: "python")
    good = agent.publish(10)
    model = "dataclasses.make_dataclass('Shop', [('price', int), ('tax', dict)])"
    worker = f"import dataclasses, sys, tiercast; tiercast.Local().settings('shop/', {model}); sys.stdin.read()"
    with subprocess.Popen([sys.executable, "-c", worker], stdin=subprocess.PIPE):
        agent.await_ack(revision=good)
        agent.await_ack(rejected=(bad := agent.publish("many")))
    with local.settings("shop/", Shop) as settings:
        assert (settings.current.price, type(settings.error)) == (10, tiercast.InvalidSettingsError)
        agent.await_ack(revision=good, rejected=bad, pid=os.getpid())
    monkeypatch.setattr(reports, "program_name", lambda: "another")
    with pytest.raises(tiercast.InvalidSettingsError):
        local.settings("shop/", Shop)


def test_the_asyncio_form_runs_the_callback_in_its_loop(agent):
    async def main():
        seen = asyncio.Queue()
        with await aio.Local().settings("shop", Shop, on_change=seen.put) as settings:
            assert settings.current.price == 10
            agent.publish(12)
            assert (await asyncio.wait_for(seen.get(), conditions.EFFECT_S)).price == 12
            await asyncio.to_thread(agent.await_ack, revision=agent.revision, callback_error="")

    agent.publish(10)
    asyncio.run(main())


@pytest.mark.parametrize("prefix", ["shop/tax/", "shop/p", "other/"])
def test_defaults_never_fill_the_part_of_a_folder_that_is_not_published(agent, local, prefix, tmp_path):
    agent.publish(10, prefix="sh")
    settings = local.settings("shop/", Shop, cache=tmp_path / "cache")
    agent.publish(11, prefix=prefix)
    error = conditions.until(lambda: settings.error)
    assert (type(error), "only a part" in error.message) == (tiercast.UsageError, prefix != "other/")
    assert settings.current == Shop(10, Tax(1))
    with pytest.raises(tiercast.UsageError):
        local.settings("shop/", Shop, cache=tmp_path / "cache")
    agent.publish(12)
    conditions.until(lambda: (settings.current.price, settings.error) == (12, None))


def test_a_role_that_may_read_only_a_part_of_the_folder_gets_an_error(agent, local, monkeypatch):
    selection = local_keys.Selection
    monkeypatch.setattr(
        local_keys, "Selection", lambda key, prefix, _: selection(key, prefix, lambda: (b"/kv/shop/t",))
    )
    agent.publish(10)
    with pytest.raises(tiercast.NotAllowedError):
        local.settings("shop/", Shop)
    assert local.settings("shop/tax/", Tax).current == Tax(1)


def test_a_stale_copy_is_used_and_explained(agent, local, monkeypatch):
    monkeypatch.setattr(sources, "LOCAL_CHECK_S", 0.2)
    agent.publish(10, age_s=2 * limits.STALE_S)
    settings = local.settings("shop/", Shop)
    assert (settings.current.price, type(settings.error)) == (10, tiercast.UnreachableError)
    agent.publish(10)
    conditions.until(lambda: settings.error is None)
    monkeypatch.setattr(limits, "STALE_S", 0.0)
    conditions.until(lambda: settings.error)


@pytest.mark.parametrize("refuses", [False, True])
def test_a_rejection_is_a_problem_of_the_role_until_the_settings_are_valid(
    agent, local, tmp_path, monkeypatch, refuses
):
    agent.refuses = refuses
    monkeypatch.setattr(reports, "REFUSED_S", 3600)
    monkeypatch.setenv(program_problems.STATE_VARIABLE, str(tmp_path))
    monkeypatch.setattr(reports, "program_name", lambda: "till")
    agent.publish(10)
    settings = local.settings("shop/", Shop)
    for end in (lambda: agent.publish(12), settings.close):
        revision = agent.publish("a quoted value")
        problem = conditions.until(lambda: program_problems.read(tmp_path))
        assert problem == f"till rejects revision {revision} of the settings in /kv/shop/"
        end()
        conditions.until(lambda: not program_problems.read(tmp_path))


def test_exec_follows_the_published_keys_and_reports_a_rejection(agent, tmp_path):
    agent.publish(10)
    script = "echo $SHOP_PRICE; exec sleep 600"
    command = [installation.command(), "kv", "exec", "--local", "--restart", "shop/", "--", "sh", "-c", script]
    environment = os.environ | {program_problems.STATE_VARIABLE: str(tmp_path)}
    with subprocess.Popen(command, env=environment, text=True, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout.readline() == "10\n"
            agent.publish("\0")
            conditions.until(lambda: program_problems.read(tmp_path))
            agent.publish(12)
            assert process.stdout.readline() == "12\n"
            conditions.until(lambda: not program_problems.read(tmp_path))
        finally:
            process.terminate()


def test_a_program_at_a_branch_gets_the_types_and_no_listing_has_them(agent):
    agent.publish(10115, markers=key_types.to_markers("/kv/shop/", {"tax": "", "price": key_types.STRING}))
    local = [installation.command(), "kv", "exec", "shop/", "--local"]
    done = subprocess.run([*local, "--env-json", "A", "--", "printenv", "A"], capture_output=True, check=True)
    assert done.stdout == b'{"tax":{"rate":1},"price":"10115"}\n'
    listed = tiercast.Local().read("shop/", prefix=True).items
    assert [item.key for item in listed] == ["/kv/shop/price", "/kv/shop/tax/rate"]
