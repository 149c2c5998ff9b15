"""The acknowledgements of `client.settings` and `kv exec`, with a real coordinator and web role."""

import asyncio
import contextlib
import os
import queue
import subprocess
import sys
import textwrap
import threading

import pytest

import tiercast
from coordinator.keys import followers
from tests.integration.client import report_threads, reports_world
from tests.integration.client.reports_world import FOLDERS, Pool, await_states, listed
from tests.support import conditions, installation
from tiercast import aio
from tiercast.api import base, readers
from tiercast.connection.portable import runtimes
from tiercast.settings import caches, deferred, models, reports, sources

pytestmark = pytest.mark.integration
system, client = reports_world.system, reports_world.client
folder, environment = reports_world.folder, reports_world.environment


@pytest.mark.parametrize("path", ["direct", "https"])
def test_a_program_reports_its_start_each_change_a_rejection_and_its_end(system, client, folder, path, caplog):
    client.put(f"{folder}size", "1")
    reader = system.client(system.new_token(next(FOLDERS)[:-1], scopes=(f"kv:{folder}:r",)), path=path)
    system.https_verbs.clear()
    reader.settings(folder, Pool)
    assert await_states(system, folder, "current")[0]["pid"] == os.getpid()
    for key, value in (("size", "2"), ("size", "2"), ("unknown", "x")):
        revision = client.put(folder + key, value)
        assert await_states(system, folder, "current")[0]["revision"] >= revision  # the coordinator writes too
    rejected = client.put(f"{folder}size", "many")
    (one,) = await_states(system, folder, "rejected")
    assert revision <= one["revision"] < rejected <= one["rejected"]
    assert "size" in one["reason"]
    client.put(f"{folder}size", "3")
    await_states(system, folder, "current")
    caplog.clear()
    reader.close()
    await_states(system, folder)
    assert (caplog.messages, base.Verb.KV_ACK in system.https_verbs) == ([], path == "https")


def test_a_failed_start_and_a_start_from_the_cache_are_rejections(system, client, folder, tmp_path):
    good = client.put(f"{folder}size", "1")
    client.settings(folder, Pool, cache=tmp_path / "cache").close()
    bad = client.put(f"{folder}size", "many")
    with client.settings(folder, Pool, cache=tmp_path / "cache"):
        (one,) = await_states(system, folder, "rejected")
        assert good <= one["revision"] < bad <= one["rejected"]  # the coordinator writes too
    await_states(system, folder)
    with pytest.raises(tiercast.InvalidSettingsError):
        client.settings(folder, Pool)
    (one,) = await_states(system, folder, "rejected")
    assert (one["revision"], one["rejected"] >= bad) == (0, True)


def test_a_new_process_starts_with_the_settings_that_its_replica_keeps(system, client, folder, monkeypatch):
    client.put(f"{folder}size", "1")
    with client.settings(folder, Pool):
        await_states(system, folder, "current")
        monkeypatch.setattr(reports.socket, "gethostname", lambda: "another host")
        client.put(f"{folder}size", "many")
        with client.settings(folder, Pool) as new:
            assert (new.current, type(new.error)) == (Pool(1), tiercast.InvalidSettingsError)
            await_states(system, folder, "rejected", "rejected")
            client.put(f"{folder}size", "2")
            await_states(system, folder, "current", "current")
            assert (new.current, new.error) == (Pool(2), None)


def test_a_change_is_acknowledged_after_its_callback(system, client, folder):
    entered, gate = threading.Event(), threading.Event()
    client.put(f"{folder}size", "1")
    client.settings(folder, Pool, on_change=lambda _pool: (entered.set(), gate.wait(conditions.EFFECT_S)))
    await_states(system, folder, "current")
    client.put(f"{folder}size", "2")
    assert entered.wait(conditions.EFFECT_S)
    assert listed(system, folder)[0]["state"] == "waiting"
    gate.set()
    await_states(system, folder, "current")


@pytest.fixture
def sent(monkeypatch):
    """The reports of this process, in their order."""
    report_threads.await_last_reports()
    acks, next_ack = [], reports.Reporter._next_ack
    monkeypatch.setattr(reports.Reporter, "_next_ack", lambda *a, **k: acks.append(ack := next_ack(*a, **k)) or ack)
    return acks


def errors_reported_with(sent, revision):
    return conditions.until(lambda: {ack.callback_error for ack in list(sent) if ack.revision >= revision})


def test_a_failed_callback_is_reported_by_its_type_until_one_succeeds(client, folder, sent):
    client.put(f"{folder}size", "5")
    settings = client.settings(folder, Pool, on_change=lambda pool: 1 / pool.size)
    assert errors_reported_with(sent, client.put(f"{folder}size", "0")) == {"ZeroDivisionError"}
    assert (settings.current, settings.error) == (Pool(0), None)
    assert errors_reported_with(sent, client.put(f"{folder}unused", "0")) == {"ZeroDivisionError"}
    assert errors_reported_with(sent, client.put(f"{folder}size", "1")) == {""}


def test_an_async_callback_delays_the_acknowledgement_but_not_the_settings(client, folder, sent, caplog):
    async def main():
        async def resize(pool):
            await gate.wait()
            return 1 / pool.size

        gate = asyncio.Event()
        with await aio.Client(client).settings(folder, Pool, on_change=resize, allow_empty=True) as settings:
            for size in (1, 0):
                revision = client.put(f"{folder}size", str(size))
                await asyncio.to_thread(conditions.until, lambda wanted=size: settings.current.size == wanted)
            assert settings._get_status().revision < revision - 1
            gate.set()
            assert await asyncio.to_thread(errors_reported_with, sent, revision) == {"ZeroDivisionError"}
            assert await asyncio.to_thread(errors_reported_with, sent, client.put(f"{folder}size", "2")) == {""}

    asyncio.run(main())
    assert [record.exc_info[0] for record in caplog.records if record.exc_info] == [ZeroDivisionError]


def test_the_first_report_is_soon_repeated_because_it_may_have_missed_the_direct_connection(client, folder):
    pauses_s = [reports.send_ack(client._api, readers.Ack(prefix=folder, id="a", number=number)) for number in (1, 2)]
    assert pauses_s[0] < pauses_s[1] == readers.REPORT_S


def test_no_call_waits_for_a_report(client, folder, monkeypatch):
    def hang(_api, ack):
        sent.put(ack)
        assert gate.wait(conditions.EFFECT_S)
        return readers.REPORT_S

    sent, gate = queue.SimpleQueue(), threading.Event()
    report_threads.intercept(monkeypatch, hang)
    settings = client.settings(folder, Pool, allow_empty=True)
    first = sent.get(timeout=conditions.EFFECT_S)
    client.put(f"{folder}size", "2")
    conditions.until(lambda: settings.current.size == 2)
    client.close()
    gate.set()
    last = sent.get(timeout=conditions.EFFECT_S)
    assert (last.id, last.number, last.closed) == (first.id, first.number + 1, True)


def test_a_program_reports_to_a_new_leader_without_waiting_for_its_period(system, client, folder, monkeypatch):
    send_ack = reports.send_ack
    report_threads.intercept(monkeypatch, lambda api, ack: 3600 + send_ack(api, ack))
    client.put(f"{folder}size", "1")
    client.settings(folder, Pool)
    await_states(system, folder, "current")
    conditions.until(lambda: client._api.channel._slots[None].connection._exchanges)
    system.portal.call(system.stop_listening)
    received = system.mic.ctx.component(followers.Reports)
    received.table = type(received.table)()
    system.portal.call(system.listen)
    await_states(system, folder, "current")


def test_a_refused_report_is_not_repeated_and_causes_no_error(client, folder, monkeypatch, caplog):
    def refuse(_api, ack):
        sent.append(ack)
        raise tiercast.NotFoundError("a direct connection has no operation 'kv.ack'")

    sent = []
    report_threads.intercept(monkeypatch, refuse)
    monkeypatch.setattr(reports, "REFUSED_S", 3600)
    client.put(f"{folder}size", "0")
    with client.settings(folder, Pool) as settings:
        conditions.until(lambda: sent)
        for size in range(1, 4):
            client.put(f"{folder}size", str(size))
            conditions.until(lambda wanted=size: settings.current.size == wanted)
    settings._process.get().reporter.thread.join(conditions.EFFECT_S)
    assert (len(sent), settings.error, caplog.messages) == (1, None, [])


def test_each_worker_counts_once_and_none_remains_after_a_normal_exit(system, client, folder, environment, tmp_path):
    program = f"""
        import dataclasses, multiprocessing, os, subprocess, sys, threading, tiercast
        from tiercast.settings import live
        from tiercast.settings import reports
        live.WORKER_S, reports.EXIT_S = 0, 100
        @dataclasses.dataclass
        class Pool:
            size: int
        settings = tiercast.Client().settings("{folder}", Pool, allow_empty=True)
        subprocess.run("true", preexec_fn=lambda: os._exit(threading.active_count() - 1), check=True)
        multiprocessing.get_context("fork").Process(target=os.read, args=(os.dup(0), 1)).start()
        os.read(0, 1)
    """
    client.put(f"{folder}size", "1")
    (script := tmp_path / "shop.py").write_text(textwrap.dedent(program))
    command = [sys.executable, "-W", "ignore::DeprecationWarning", script]
    with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE) as process:
        await_states(system, folder, "current", "current")
        client.put(f"{folder}size", "2")
        found = await_states(system, folder, "current", "current")
        assert ({one["program"] for one in found}, len({one["pid"] for one in found})) == ({"shop"}, 2)
    assert (process.returncode, listed(system, folder)) == (0, [])


@pytest.mark.parametrize(
    ("ending", "cause"),
    [
        ("pass", "exited with code 0"),
        ("sys.exit(0)", "exited with code 0"),
        ("sys.exit(1)", "ended with SystemExit"),
        ("raise KeyboardInterrupt", "stopped from outside"),
        ("settings.close(); sys.exit('wrong size')", "ended with SystemExit"),
        ("with settings: sys.exit(0)", "exited with code 0"),
        ("with settings: sys.exit(1)", "ended with SystemExit"),
        ("with settings: 1 / 0", "ended with ZeroDivisionError"),
        ("1 / 0", "ended with ZeroDivisionError"),
    ],
)
def test_the_successor_of_a_process_shows_how_that_process_has_ended(
    system, client, folder, environment, ending, cause
):
    program = f"""
        import dataclasses, os, sys, tiercast
        from tiercast.settings import reports
        reports.EXIT_S = 100
        settings = tiercast.Client().settings("{folder}", dataclasses.make_dataclass("Pool", [("size", int)]))
        os.read(0, 1)
        {ending}
    """
    client.put(f"{folder}size", "1")
    command = [sys.executable, "-c", textwrap.dedent(program)]
    for _ in range(2):
        with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stderr=subprocess.DEVNULL):
            (found,) = await_states(system, folder, "current")
    assert [cause in one for one in found["failure_causes"]] == [True]


def test_a_module_that_runs_to_its_end_has_finished(tmp_path):
    program = """
        import atexit
        from tiercast.settings import process_end
        process_end.watch()
        atexit.register(lambda: print(*process_end.find_outcome(is_exiting=True)))
    """
    (tmp_path / "job.py").write_text(textwrap.dedent(program))
    assert subprocess.check_output([sys.executable, "-m", "job"], cwd=tmp_path, text=True).split() == ["finished"]


@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_a_worker_that_fails_under_a_living_parent_is_a_failure(system, client, folder, environment, tmp_path, method):
    ending = "sys.exit(3)" if method == "spawn" else "1 / 0"
    program = f"""
        import dataclasses, multiprocessing, os, sys, tiercast
        from tiercast.settings import reports
        reports.EXIT_S = 100
        settings = tiercast.Client().settings("{folder}", dataclasses.make_dataclass("Pool", [("size", int)]))
        def work():
            settings.current
            {ending}
        if __name__ == "__main__":
            multiprocessing.get_context("{method}").Process(target=work).start()
            os.read(0, 1)
    """
    client.put(f"{folder}size", "1")
    (script := tmp_path / "shop.py").write_text(textwrap.dedent(program))
    with subprocess.Popen([sys.executable, script], env=environment, stdin=subprocess.PIPE, stderr=subprocess.DEVNULL):
        causes = conditions.until(lambda: [why for one in listed(system, folder) for why in one["failure_causes"]])
    assert causes[0].endswith("ZeroDivisionError" if ending == "1 / 0" else "SystemExit")


@pytest.mark.parametrize(
    ("on_change", "delay_s", "switch"),
    [
        pytest.param("None", 0, "gevent.monkey.patch_all()", id="reads"),
        pytest.param("seen.append", 3600, "gevent.monkey.patch_all()", id="has a callback"),
        pytest.param("seen.append", 0, "pass", id="never switches"),
    ],
)
def test_a_worker_that_may_switch_to_greenlets_after_its_fork_follows_the_keys(
    client, folder, environment, on_change, delay_s, switch
):
    current = "settings.current.size" if on_change == "None" else "seen and seen[-1].size"
    program = f"""
        import dataclasses, faulthandler, gevent.monkey, os, sys, time, tiercast
        from tests.support import conditions
        tiercast.settings.live.WORKER_S = {delay_s}
        @dataclasses.dataclass
        class Pool:
            size: int
        client, seen = tiercast.Client(), []
        settings = client.settings("{folder}", Pool, on_change={on_change}, allow_empty=True)
        if os.fork():
            sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
        faulthandler.dump_traceback_later(2 * conditions.EFFECT_S, exit=True)
        {switch}
        for size in range(2, 5):
            client.put("{folder}size", str(size))
            conditions.until(lambda: ({current}) == size)
    """
    client.put(f"{folder}size", "1")
    command = [sys.executable, "-W", "ignore", "-c", textwrap.dedent(program)]
    ended = subprocess.run(command, env=environment, stderr=subprocess.PIPE, text=True, check=False)
    assert (ended.returncode, ended.stderr) == (0, "")


@pytest.mark.parametrize("use", ["pass", "settings.current"])
def test_no_thread_of_the_settings_takes_a_signal_that_a_forked_worker_blocks(client, folder, environment, use):
    program = f"""
        import dataclasses, os, signal, sys, threading, tiercast
        from tests.support import conditions
        tiercast.settings.live.WORKER_S = 0
        @dataclasses.dataclass
        class Pool:
            size: int
        settings = tiercast.Client().settings("{folder}", Pool, allow_empty=True)
        if os.fork():
            sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
        def start(thread, start=threading.Thread.start):
            masks.append(signal.pthread_sigmask(signal.SIG_BLOCK, ()))
            start(thread)
        masks, threading.Thread.start = [], start
        {use}
        assert not signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
        conditions.until(lambda: settings._process.get().has_thread)
        os.kill(os.getpid(), signal.SIGTERM)
        assert signal.sigpending() == {{signal.SIGTERM}}
        assert all(signal.SIGTERM in mask for mask in masks), "a short-lived thread takes the signal"
    """
    client.put(f"{folder}size", "1")
    command = [sys.executable, "-W", "ignore", "-c", textwrap.dedent(program)]
    assert subprocess.run(command, env=environment, check=False).returncode == 0


@pytest.mark.parametrize("is_postponed", [False, True])
def test_the_processes_of_a_validator_take_the_signal_that_their_worker_postpones(
    client, folder, environment, is_postponed
):
    program = f"""
        import dataclasses, multiprocessing, os, signal, subprocess, sys, tiercast
        from tests.support import conditions
        is_worker = False
        def send_postponed_signal():
            if {is_postponed}:
                os.kill(os.getpid(), signal.SIGTERM)
        def terminate_self():
            signal.raise_signal(signal.SIGTERM)
        @dataclasses.dataclass
        class Pool:
            size: int
            def __post_init__(self):
                if not is_worker or self.size == 1:
                    return
                words = [sys.executable, "-SIc", "import signal; signal.raise_signal(signal.SIGTERM)"]
                send_postponed_signal()
                child = multiprocessing.get_context("fork").Process(target=terminate_self)
                child.start()
                child.join()
                codes = [child.exitcode, subprocess.call(words)]
                codes.append(os.waitstatus_to_exitcode(os.waitpid(os.posix_spawn(words[0], words, {{}}), 0)[1]))
                status = os.system("kill $PPID" if {is_postponed} else "kill $$")
                codes += [] if {is_postponed} else [os.waitstatus_to_exitcode(status)]
                send_postponed_signal()
                self.codes = set(codes)
        client = tiercast.Client()
        settings = client.settings("{folder}", Pool, allow_empty=True)
        if os.fork():
            sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
        is_worker = True
        settings.current
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM] if {is_postponed} else [])
        client.put("{folder}size", "2")
        conditions.until(lambda: settings.current.size == 2 or settings.error)
        assert settings.current.codes == {{-signal.SIGTERM}}, settings.current.codes
        assert (signal.SIGTERM in signal.sigpending()) == {is_postponed}
    """
    client.put(f"{folder}size", "1")
    command = [sys.executable, "-W", "ignore", "-c", textwrap.dedent(program)]
    assert subprocess.run(command, env=environment, check=False).returncode == 0


def test_the_master_of_uwsgi_is_not_counted(client, folder, monkeypatch):
    monkeypatch.setattr(reports.threads, "is_in_uwsgi_master", lambda: True)
    with client.settings(folder, Pool, allow_empty=True) as settings:
        assert (settings.current, settings._process.get().reporter.thread) == (Pool(), None)


def test_exec_reports_a_revision_once_its_program_runs_with_it(system, client, folder, environment, tmp_path):
    client.put(f"{folder}size", "1")
    wait = f"until [ -e {tmp_path}/gate ]; do sleep 0.05; done; exit"
    script = f'[ $SIZE = 3 ] && exit 9; trap "echo stopping; {wait}" TERM; echo $SIZE; sleep 600 & wait'
    command = [installation.command(), "kv", "exec", folder, "--env-prefix=", "--restart", "--", "sh", "-c", script]
    with subprocess.Popen(command, env=environment, text=True, stdout=subprocess.PIPE) as process:
        try:
            assert await_states(system, folder, "current")[0]["program"] == "sh"
            client.put(f"{folder}size", "2")
            assert [process.stdout.readline() for _ in range(2)] == ["1\n", "stopping\n"]
            assert listed(system, folder)[0]["state"] == "waiting"
            (tmp_path / "gate").touch()
            await_states(system, folder, "current")
            client.put(f"{folder}size", "3")
            assert "code 9" in await_states(system, folder, "rejected")[0]["reason"]
            assert [process.stdout.readline() for _ in range(3)] == ["2\n", "stopping\n", "2\n"]
        finally:
            process.terminate()


@contextlib.contextmanager
def deferring(client, folder, cache=None):
    source = sources.Store(lambda: client._api, folder, None)
    with deferred.DeferredSettings(source, models.Model(Pool), cache, "till") as settings:
        runtimes.run(settings.begin(runtimes.BLOCKING))
        yield settings


def change_size(client, settings, size):
    revision = client.put(f"{settings.prefix}size", str(size))
    conditions.until(lambda: settings.revision >= revision, "the change has arrived")
    return settings.latest


def test_deferred_settings_report_only_the_verdicts_of_their_owner(system, client, folder):
    client.put(f"{folder}size", "1")
    with deferring(client, folder) as settings:
        good = settings.latest
        assert await_states(system, folder, "waiting")[0].get("revision", 0) == 0
        settings.confirm(good)
        await_states(system, folder, "current")
        good = change_size(client, settings, 1)
        assert await_states(system, folder, "current")[0]["revision"] == good.snapshot.revision

        bad = change_size(client, settings, 2)
        await_states(system, folder, "waiting")
        settings.confirm(bad)
        await_states(system, folder, "current")
        settings.reject(bad, "it has crashed")
        settings.confirm(good)
        conditions.until(lambda: listed(system, folder)[0]["revision"] == good.snapshot.revision, "it has gone back")
        (reader,) = await_states(system, folder, "rejected")
        assert (reader["rejected"], reader["reason"]) == (bad.snapshot.revision, "it has crashed")
        settings.withdraw_rejection()
        await_states(system, folder, "waiting")

        settings.reject(bad, "it has crashed again")
        await_states(system, folder, "rejected")
        change_size(client, settings, 1)
        await_states(system, folder, "current")
        change_size(client, settings, 2)
        await_states(system, folder, "waiting")


def test_deferred_settings_save_only_on_request(client, folder, tmp_path):
    cache = tmp_path / "cache"
    client.put(f"{folder}size", "1")
    with deferring(client, folder, cache) as settings:
        good = settings.latest
        change_size(client, settings, 2)
        assert (settings.loaded, cache.exists()) == (None, False)
        settings.save(caches.Contents(good.snapshot, is_provisional=True))
    for is_provisional in (True, False):
        with deferring(client, folder, cache) as settings:
            assert settings.loaded == caches.Contents(good.snapshot, is_provisional)
            assert settings.latest.settings == Pool(2)
            settings.save(caches.Contents(good.snapshot))
