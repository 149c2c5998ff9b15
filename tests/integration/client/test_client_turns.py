"""Python clients take a staged change in turns. The coordinator's clock advances only when a test says so."""

import asyncio
import contextlib
import dataclasses
import itertools
import os
import subprocess
import sys
import threading
import typing

import pytest

import tiercast.aio
from coordinator.keys import staged_writes
from tests.support import conditions, direct_world
from tiercast.api import base, kv, readers, staged_changes
from tiercast.settings import callbacks, sources, staged_keys

pytestmark = pytest.mark.integration
V = base.Verb
FOLDERS = (f"shop{number}/" for number in itertools.count())
STAGE_S = 0.5
PROGRAM = """
import dataclasses, os, signal, sys, tiercast

@dataclasses.dataclass
class Shop:
    mode: str

def use(shop):
    with open("used", "a") as file:
        print(sys.argv[1], shop.mode, file=file)
    if shop.mode == "fatal":
        os._exit(1)

use(tiercast.Client().settings(sys.argv[2], Shop, on_change=use).current)
signal.pause()
"""
COMMAND_LINE = """
from tiercast.settings import reports
from tiercast_cli import main

reports.EXIT_S = 60
main.main()
"""
"""The coordinator's clock stands still, so a process that ends without its last report would never fall silent."""


@dataclasses.dataclass
class Shop:
    mode: str
    banner: str = ""
    retired: str = ""


@pytest.fixture(scope="module")
def system(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch, direct_world.running(tmp_path_factory.mktemp("turns")) as running:
        patch.setattr("tiercast_core.propagation.keys.turns.ASK_S", 0.1)
        patch.setattr("coordinator.keys.guarded.SCHEMA_COST", 0)
        patch.setattr("coordinator.settings.staged.controller.POLL_S", 0.1)
        running.mic.ctx.kv.pace = type(running.mic.ctx.kv.pace)(10**6, 0.001)
        running.start_standby()
        yield running


class Folder:
    def __init__(self, system):
        self.system, self.prefix, self.client = system, next(FOLDERS), system.client()
        schema = kv.SchemaChange(prefix=self.prefix, text="{}")
        system.request(V.KV_TXN, kv.Txn(folder=self._guard(), schema=schema))
        self.client.put(f"{self.prefix}mode", "old")
        self.client.put(f"{self.prefix}retired", "yes")

    def write(self, name, value):
        """Set a key without stages, and leave a running change alone."""
        self.client.txn(success=[tiercast.Put(self.prefix + name, value)])

    def _guard(self):
        found = self.system.request(V.KV_GET, kv.Range(key=self.prefix, prefix=True))
        return kv.FolderGuard(prefix=self.prefix, revision=found["revision"], count=len(found["items"]))

    def stage(self, **values):
        keys = {self.prefix + name: value for name, value in values.items()}
        writes = tuple(
            staged_changes.Write(key=key, value=value, revision=self.client.get(key).mod_revision)
            for key, value in keys.items()
        )
        request = staged_changes.NewChange(folder=self._guard(), writes=writes, stages=(), stage_s=STAGE_S)
        self.system.request(V.KV_STAGE, request)

    @property
    def change(self):
        return self.system.mic.ctx.kv.owned.staged[f"/kv/{self.prefix}".encode()].change

    def await_readers(self, *, current, queued=0):
        def match():
            found[:] = self.system.request(V.KV_READERS, readers.ListReaders(prefix=self.prefix))["readers"]
            waiting = [one for one in found if one["awaits_turn"] and one["postponed"].startswith("its turn comes")]
            return (sum(one["state"] == "current" for one in found), len(waiting)) == (current, queued)

        found = []
        conditions.until(match, lambda: f"{current} are current and {queued} wait, not {found}")

    def pass_stage_time(self):
        self.system.world.clock.now += STAGE_S

    def abort(self):
        self.system.request(V.KV_ABORT, staged_changes.Abort(prefix=self.prefix))


@pytest.fixture
def folder(system):
    return Folder(system)


def start_asyncio_client(folder):
    async def start():
        client = tiercast.aio.Client(folder.system.client())
        return await client.settings(folder.prefix, Shop)

    return asyncio.run(start())


def test_one_process_goes_first_and_the_others_follow_after_the_stage_time(folder):
    with contextlib.ExitStack() as stack:
        clients = [folder.system.client(path="standby") for _ in range(3)]
        running = [stack.enter_context(one.settings(folder.prefix, Shop)) for one in clients]
        folder.await_readers(current=3)
        folder.stage(mode="new", retired=None)
        folder.await_readers(current=1, queued=2)
        running.append(stack.enter_context(start_asyncio_client(folder)))
        running.append(stack.enter_context(folder.system.client(path="https").settings(folder.prefix, Shop)))
        assert (
            sorted((one.current.mode, one.current.retired) for one in running) == [("new", "")] + [("old", "yes")] * 4
        )

        folder.write("banner", "sale")
        conditions.until(lambda: all(one.current.banner == "sale" for one in running), "another write arrives")
        assert (
            sorted((one.current.mode, one.current.retired) for one in running) == [("new", "")] + [("old", "yes")] * 4
        )

        folder.await_readers(current=1, queued=4)
        folder.pass_stage_time()
        folder.await_readers(current=5)
        assert [(one.current, one.error) for one in running] == [(Shop("new", "sale"), None)] * 5


def test_a_change_that_goes_back_never_reaches_the_waiting_processes(folder):
    seen, paths = [], ("https", "https", "https")
    with contextlib.ExitStack() as stack:
        for path in paths:
            stack.enter_context(folder.system.client(path=path).settings(folder.prefix, Shop, on_change=seen.append))
        folder.await_readers(current=3)
        folder.stage(mode="new")
        folder.await_readers(current=1, queued=2)
        folder.abort()
        conditions.until(lambda: len(seen) > 1, "the first process goes back")
        folder.await_readers(current=3)
    assert [one.mode for one in seen] == ["new", "old"]


def test_a_process_gets_its_turn_although_it_reads_none_of_the_secrets_that_its_token_reveals(folder):
    scopes = f"kv:{folder.prefix}:r", f"reveal:{folder.prefix}"
    client = folder.system.client(folder.system.new_token(folder.prefix[:-1], scopes=scopes))
    with client.settings(folder.prefix, Shop) as settings:
        folder.await_readers(current=1)
        folder.stage(mode="new")
        conditions.until(lambda: settings.current.mode == "new", "the process takes the change")
        folder.abort()


def test_a_callback_that_hangs_for_long_is_left_behind_and_repeated_when_it_returns(folder, monkeypatch):
    def use(shop):
        if shop.mode == "hangs":
            release.wait()
        seen.append(shop.mode)

    seen, release = [], threading.Event()
    monkeypatch.setattr(callbacks, "PATIENCE_S", 0.05)
    monkeypatch.setattr(callbacks, "HANG_S", 0.0)
    with contextlib.ExitStack() as stack:
        stack.callback(release.set)
        settings = stack.enter_context(folder.system.client().settings(folder.prefix, Shop, on_change=use))
        folder.write("mode", "hangs")
        conditions.until(lambda: getattr(settings._process.get().caller, "is_hanging", False), "the callback hangs")
        folder.write("mode", "good")
        conditions.until(lambda: seen, "another thread makes the next call")
        folder.await_readers(current=1)
        release.set()
        conditions.until(lambda: seen == ["good", "hangs", "good"], lambda: f"the last call is repeated: {seen}")


def test_a_process_whose_callback_hangs_goes_back_too(folder, monkeypatch):
    def use(shop):
        seen.append(shop.mode)
        if shop.mode == "hangs":
            release.wait()

    seen, release = [], threading.Event()
    monkeypatch.setattr(callbacks, "PATIENCE_S", 0.05)
    with contextlib.ExitStack() as stack:
        stack.callback(release.set)
        hanging = stack.enter_context(folder.system.client().settings(folder.prefix, Shop, on_change=use))
        folder.await_readers(current=1)
        folder.stage(mode="hangs")
        conditions.until(lambda: seen, "the callback begins")
        folder.abort()
        conditions.until(lambda: hanging.current.mode == "old", "the withdrawn value is gone")
        folder.write("mode", "other")
        conditions.until(lambda: hanging.current.mode == "other", "a later write arrives")
        folder.await_readers(current=0)

        healthy = stack.enter_context(folder.system.client().settings(folder.prefix, Shop))
        folder.await_readers(current=1)
        release.set()
        folder.await_readers(current=2)
        assert (seen, healthy.current.mode) == (["hangs", "other"], "other")


def test_a_process_whose_callback_is_busy_leaves_the_first_turn_to_another(folder, monkeypatch):
    release = threading.Event()
    monkeypatch.setattr(callbacks, "PATIENCE_S", 0.05)
    monkeypatch.setattr("coordinator.keyspace.stages.starts.SETTLE_S", 0.0)
    with contextlib.ExitStack() as stack:
        stack.callback(release.set)
        busy = folder.system.client().settings(folder.prefix, Shop, on_change=lambda _: release.wait())
        stack.enter_context(busy)
        folder.write("banner", "first")
        conditions.until(lambda: busy._process.get().last_call, "the callback has begun, and does not return")
        folder.stage(mode="new")
        conditions.until(lambda: folder.change.is_written, "the change reaches the folder")
        folder.write("banner", "second")
        conditions.until(lambda: busy.current.banner == "second", "the busy process knows of the staged change")

        idle = stack.enter_context(folder.system.client().settings(folder.prefix, Shop))
        conditions.until(lambda: idle.current.mode == "new", "the idle process gets the first turn")
        assert busy.current.mode == "old"
        release.set()
        folder.await_readers(current=1, queued=1)
        folder.pass_stage_time()
        folder.await_readers(current=2)
        assert busy.current == Shop("new", "second", "yes")


def test_a_callback_whose_truth_value_is_false_is_called_and_acknowledged(folder):
    class Recorder(list):
        def __call__(self, shop):
            self.append(shop.mode)

    seen = Recorder()
    with folder.system.client().settings(folder.prefix, Shop, on_change=seen):
        folder.write("mode", "new")
        conditions.until(lambda: seen == ["new"], "the callback runs")
        folder.await_readers(current=1)


def test_a_fatal_value_reaches_one_replica_and_goes_back(folder, tmp_path):
    def launch(name):
        system = folder.system
        login = {
            "TIERCAST_SERVER": system.url,
            "TIERCAST_CA": str(system.ca),
            "TIERCAST_TOKEN": system.world.token.text,
        }
        words = [sys.executable, "-c", PROGRAM, name, folder.prefix]
        processes[name] = stack.enter_context(subprocess.Popen(words, env=os.environ | login, cwd=tmp_path))
        stack.callback(processes[name].kill)

    processes = {}
    with contextlib.ExitStack() as stack:
        for name in "abc":
            launch(name)
        folder.await_readers(current=3)
        folder.stage(mode="fatal")
        (first,) = conditions.until(lambda: [name for name in "abc" if processes[name].poll()], "a process ends")
        folder.system.world.clock.now += 0.1
        launch(first)
        conditions.until(lambda: (tmp_path / "used").read_text().count(f"{first} old") == 2, "its successor starts")
        folder.await_readers(current=0, queued=3)
        assert folder.change.state == staged_changes.RUNNING
        folder.pass_stage_time()
        conditions.until(lambda: folder.change.state == staged_changes.WENT_BACK, "the change goes back")
        assert "has ended with these values, as had " in folder.change.reason
        assert [processes[name].poll() for name in "abc" if name != first] == [None, None]
    assert [line for line in (tmp_path / "used").read_text().splitlines() if "fatal" in line] == [f"{first} fatal"] * 2


def test_a_new_process_of_kv_exec_starts_with_the_previous_values_and_has_no_veto_if_it_fails(folder):
    def launch(script):
        system, words = folder.system, ["kv", "exec", folder.prefix, "--env-prefix=", "--restart", "--ready", "true"]
        login = {
            "TIERCAST_SERVER": system.url,
            "TIERCAST_CA": str(system.ca),
            "TIERCAST_TOKEN": system.world.token.text,
        }
        command = [sys.executable, "-c", COMMAND_LINE, *words, "--", "sh", "-c", script]
        process = stack.enter_context(
            subprocess.Popen(command, env=os.environ | login, stdout=subprocess.PIPE, text=True)
        )
        stack.callback(process.terminate)
        return process

    with contextlib.ExitStack() as stack:
        stack.enter_context(folder.system.client().settings(folder.prefix, Shop))
        folder.await_readers(current=1)
        folder.stage(mode="new")
        conditions.until(lambda: folder.change.is_written, "the change reaches the folder")
        broken = launch("echo $MODE; exit 7")
        assert (broken.stdout.read(), broken.wait()) == ("old\n", 7)
        working = launch("echo $MODE; exec sleep 600")
        assert [working.stdout.readline() for _ in range(2)] == ["old\n", "new\n"]
        folder.await_readers(current=2)
        found = folder.system.request(V.KV_READERS, readers.ListReaders(prefix=folder.prefix))["readers"]
        assert [one["failed_ago_s"] for one in found] == [[], []]
        folder.abort()


def test_a_granted_turn_lets_the_process_read_again(monkeypatch):
    source, grants = sources.Store(lambda: None, "shop/", None), []
    monkeypatch.setattr(source, "ask_for_turn", lambda _ack: readers.Acked(turn=readers.TurnDecision(is_granted=True)))
    turn, new = staged_keys.Turn(source, lambda: grants.append(1)), sources.Snapshot({"a": "2"}, 7, staged=(7,))
    new.revisions["a"] = 7
    assert (turn.hold_back({"a": "1"}, new, bool).keys, turn.request) == ({"a": "1"}, (7, False))
    turn.send(readers.Ack(prefix="/kv/shop/", id="a", staged=7))
    assert (grants, turn.hold_back({"a": "1"}, new, bool).keys, turn.request) == ([1], {"a": "1"}, (0, False))
    turn.note_read()
    assert turn.hold_back({"a": "1"}, new, bool) is new


def test_the_process_that_had_a_typo_tries_its_correction_and_the_others_get_neither(folder):
    seen = [[], [], []]
    with contextlib.ExitStack() as stack:
        for own in seen:
            stack.enter_context(folder.system.client().settings(folder.prefix, Shop, on_change=own.append))
        folder.await_readers(current=3)
        folder.stage(mode="typo", retired=None)
        folder.await_readers(current=1, queued=2)
        written = folder.change.revision
        stored = folder.system.mic.ctx.kv.owned.staged
        conditions.until(lambda: "pid" in stored[f"/kv/{folder.prefix}".encode()].describe().trying, "a name")
        folder.stage(mode="new")
        assert written in staged_writes.find(stored, f"/kv/{folder.prefix}".encode(), written)
        conditions.until(lambda: any(own[-1:] == [Shop("new")] for own in seen), "a process has the correction")
        assert sorted([one.mode for one in own] for own in seen) == [[], [], ["typo", "old", "new"]]
        assert len(stored[f"/kv/{folder.prefix}".encode()].record.unconfirmed) == 0


def test_an_urgent_write_reaches_all_processes_without_the_values_on_trial(folder):
    seen = [[], [], []]
    with contextlib.ExitStack() as stack:
        for own in seen:
            stack.enter_context(folder.system.client().settings(folder.prefix, Shop, on_change=own.append))
        folder.await_readers(current=3)
        folder.stage(mode="untried")
        folder.await_readers(current=1, queued=2)
        switch = staged_changes.Write(key=f"{folder.prefix}banner", value="closed")
        folder.system.request(V.KV_STAGE, staged_changes.NewChange(writes=(switch,), urgent=True))
        conditions.until(lambda: all(own[-1:] == [Shop("old", "closed", "yes")] for own in seen), "all have the write")
    assert [one for own in seen for one in own if one.mode == "untried"] == [Shop("untried", "", "yes")]


@pytest.mark.parametrize(
    ("kind", "ignores_types"),
    [(int, True), (str | None, True), (Shop | None, True), (typing.Any, False), (dict[str, int], False)],
)
def test_a_client_reports_whether_its_model_ignores_types_and_order(folder, kind, ignores_types):
    model = dataclasses.make_dataclass("Model", [("mode", str), ("retired", str), ("more", kind, None)])
    with folder.system.client().settings(folder.prefix, model):
        folder.await_readers(current=1)
        (found,) = folder.system.request(V.KV_READERS, readers.ListReaders(prefix=folder.prefix))["readers"]
    assert found.get("ignores_types", False) is ignores_types
