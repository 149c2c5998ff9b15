"""The acknowledgements of the programs that read a server's copy of the published keys."""

import os
import types

import anyio
import msgspec
import pytest

from nodeagent.servershell.local import local_readers
from nodeagent.supervision import exits
from tests.support import local_agent, mic_world
from tiercast import errors
from tiercast.api import program_messages, readers
from tiercast.common import limits
from tiercast_core.host import procfs
from tiercast_core.propagation.keys import reader_table
from tiercast_core.settings import program_problems

pytestmark = pytest.mark.anyio
OWNER, USER = local_readers.Sender(os.getpid(), 0, True), local_readers.Sender(os.getpid(), 1234, False)


@pytest.fixture
async def agent(tmp_path):
    time = types.SimpleNamespace(now=100.0)
    started = local_agent.Agent(tmp_path, types.SimpleNamespace(monotonic=lambda: time.now, wall=lambda: time.now))
    started.time = time
    await started.start()
    time.now += local_readers.RECONNECT_S
    await started.publish(price=1)
    return started


def report(agent, name="till", sender=OWNER, allowed=(b"",), **fields):
    own = {"prefix": "till/", "id": name, "program": name, "pid": sender.pid, "revision": agent.revision, "keys": 1}
    agent.readers.record(readers.Ack(**own | fields), sender, allowed)


async def states(agent, revision=None):
    return {one.role or one.program: one.state for one in (await agent.ask(revision)).listed}


async def test_only_the_unasked_exits_of_a_role_are_failures(agent):
    agent.place("till", settings="till/")
    ends = (program_messages.Exit(at, why) for at, why in enumerate(("crash", "change", "probe", "lost", "request")))
    agent.files.logs.mkdir()
    exits.write(str(agent.files.logs / "till.log"), program_messages.History(exits=tuple(ends)))
    assert [one.failed_ago_s for one in (await agent.ask()).listed] == [(agent.time.now, agent.time.now - 2)]


async def test_the_failures_of_a_role_differ_in_their_exit_code_or_signal(agent):
    agent.place("till", settings="till/")
    ends = (program_messages.Exit(1, "crash", *how) for how in ((0,), (1,), (None, "SIGKILL"), (1,)))
    agent.files.logs.mkdir()
    exits.write(str(agent.files.logs / "till.log"), program_messages.History(exits=tuple(ends)))
    (listed,) = (await agent.ask()).listed
    assert [one.split()[-1] for one in listed.failure_causes] == ["0", "1", "SIGKILL", "1"]


async def test_a_renamed_role_keeps_its_failures_until_another_role_takes_its_former_name(agent):
    async def count():
        return {one.role: len(one.failed_ago_s) for one in (await agent.ask()).listed}

    agent.place("till", settings="till/")
    agent.files.logs.mkdir()
    for name in ("till", "checkout"):
        history = program_messages.History(exits=(program_messages.Exit(1, "crash"),))
        exits.write(str(agent.files.logs / f"{name}.log"), history)
    assert await count() == {"till": 1}
    agent.expanded.by_server["a"][0].name = "checkout"
    assert await count() == {"checkout": 2}
    agent.place("till", settings="till/")
    agent.expanded.by_server["a"][1].identity = "another"
    assert (await count())["checkout"] == 1


async def test_the_problem_of_a_client_without_reports_is_a_rejection_of_unchanged_keys(agent):
    agent.place("till")
    (state := agent.files.state / "till").mkdir(parents=True)
    program_problems.report(state, "Till", f"main rejects revision {agent.revision} of the settings in /kv/till/")
    assert await states(agent) == {"till": "rejected"}
    for folder, expected in (("/kv/signs/", "rejected"), ("/kv/till/", "waiting")):
        await agent.publish(folder, text="open")
        assert await states(agent) == {"till": "waiting"}
        agent.time.now += local_readers.NOTICE_S
        assert await states(agent) == {"till": expected}


@pytest.mark.parametrize("reporters", ["ab", "ba"])
def test_a_role_shows_the_cause_of_a_rejection_whatever_the_order_of_the_files(tmp_path, reporters):
    program_problems.report(tmp_path, reporters[0], "a.conf rejects revision 7 of the settings in /kv/flags/")
    program_problems.report(tmp_path, reporters[1], "the reload has failed")
    assert program_problems.read(tmp_path) == "the reload has failed"


async def test_a_program_waits_only_after_a_change_of_its_own_folder(agent):
    await agent.publish(discount=0)
    report(agent, keys=2)
    await agent.publish("/kv/signs/", text="open")
    assert await states(agent) == {"till": "current"}
    await agent.publish(discount=None)
    assert await states(agent) == {"till": "waiting"}


async def test_no_program_is_current_before_the_server_has_the_revision(agent):
    report(agent)
    assert await states(agent, agent.revision + 1) == {"till": "waiting"}


async def test_a_request_waits_for_the_revision_and_for_the_last_answer(agent):
    report(agent)
    responses = []

    async def ask(revision):
        responses.append(await agent.ask(revision, wait_s=1))

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(ask, agent.revision + 1)
        await agent.publish(price=2)
        await anyio.wait_all_tasks_blocked()
        assert not responses
        report(agent, revision=1, rejected=2, reason="too high")
        await mic_world.until(lambda: responses)
    assert (responses[0].revision, responses[0].counts, responses[0].listed[0].reason) == (
        2,
        {"rejected": 1},
        "too high",
    )


async def test_a_user_reports_only_for_its_own_roles_and_for_folders_that_it_may_read(agent):
    agent.place("till", user="1234")
    agent.place("signs", user="99")
    agent.place("backup")
    for fields in ({"role": "signs"}, {"role": "backup"}, {"role": "gone"}, {"allowed": (b"/kv/till/public/",)}):
        with pytest.raises(errors.NotAllowedError):
            report(agent, sender=USER, **fields)
    with pytest.raises(errors.UsageError):
        report(agent, prefix="/config/")
    report(agent, role="till", rejected=1)
    report(agent, sender=USER, role="till", allowed=(b"/kv/till/",), host="elsewhere", pid=1)
    listed = (await agent.ask()).listed
    assert [(one.state, one.host, one.pid) for one in listed] == [("rejected", "", USER.pid), ("current", "", USER.pid)]


async def test_roles_without_a_report_are_named(agent):
    agent.place("takes", settings="till/")
    agent.place("starting", "progressing", settings="till/")
    agent.place("no worker", None, settings="till/")
    agent.place("may read", keys=["till/"])
    agent.place("unrelated", keys=["signs/"], settings="signs/")
    agent.place("stopped", "failed")
    report(agent, role="stopped", closed=True)
    expected = {
        "takes": "waiting",
        "starting": "down",
        "no worker": "unknown",
        "may read": "unknown",
        "stopped": "down",
    }
    assert await states(agent) == expected


async def test_the_successor_of_a_killed_process_is_awaited_for_a_while(agent, monkeypatch):
    agent.place("till")
    report(agent, role="till")
    report(agent, "script", pid=0)
    monkeypatch.setattr(procfs, "stat", lambda _pid: None)
    assert await states(agent) == {"till": "waiting", "script": "current"}
    agent.time.now += reader_table.SILENT_S
    assert await states(agent) == {"till": "unknown", "script": "silent"}
    agent.time.now += reader_table.FORGET_S
    assert await states(agent) == {}


async def test_processes_that_are_killed_between_two_listings_count_as_failures(agent, monkeypatch):
    own = procfs.stat(os.getpid())
    for number in range(3):
        monkeypatch.setattr(procfs, "stat", lambda _pid, at=number: msgspec.structs.replace(own, start_ticks=at))
        report(agent, id=str(number))
    assert [len(one.failed_ago_s) for one in (await agent.ask()).listed] == [2]


@pytest.mark.parametrize(
    ("sessions", "is_recycled", "failures"), [((7, 7, 7), False, 2), ((7, 8, 9), False, 0), ((7, 7, 7), True, 0)]
)
async def test_a_role_fails_if_its_only_worker_crashes_but_not_if_it_restarts_or_recycles(
    agent, monkeypatch, sessions, is_recycled, failures
):
    agent.place("till")
    own = procfs.stat(os.getpid())
    for number, session in enumerate(sessions):
        if number and is_recycled:
            report(agent, id=str(number - 1), role="till", closed=True)
        process = msgspec.structs.replace(own, start_ticks=number, session=session)
        monkeypatch.setattr(procfs, "stat", lambda _pid, process=process: process)
        report(agent, id=str(number), role="till")
    assert [len(one.failed_ago_s) for one in (await agent.ask()).listed] == [failures]


async def test_a_failed_start_is_listed_until_its_role_is_removed(agent):
    agent.place("till", "failed")
    report(agent, role="till", revision=0, rejected=1, closed=True)
    assert await states(agent) == {"till": "rejected"}
    agent.expanded.by_server["a"] = []
    assert await states(agent) == {}


async def test_a_restarted_agent_waits_only_for_the_running_processes_that_have_not_reported_again(agent, monkeypatch):
    async def restart():
        await agent.start()
        agent.time.now += local_readers.RECONNECT_S
        return (await agent.ask()).collecting_s

    waiting_s = local_readers.COLLECTING_S - local_readers.RECONNECT_S
    assert await restart() == 0
    for name, closed in (("first", False), ("second", False), ("stopped", False), ("stopped", True)):
        report(agent, name, closed=closed)
    assert await restart() == await restart() == waiting_s
    report(agent, "first")
    assert (await agent.ask()).collecting_s == waiting_s
    report(agent, "second")
    assert (await agent.ask()).collecting_s == 0
    monkeypatch.setattr(procfs, "stat", lambda _pid: None)
    assert await restart() == 0
    report(agent, "script", pid=0)
    assert await restart() == waiting_s


async def test_a_response_counts_all_programs_and_fits_into_a_frame(agent):
    for number in range(500):
        report(agent, str(number), rejected=1, reason="\N{COLLISION SYMBOL}" * limits.DETAIL_CHARACTERS)
    response = await agent.ask()
    assert response.counts == {"rejected": 500}
    assert limits.LISTED_BYTES / 2 < len(msgspec.msgpack.encode(response)) < limits.FRAME_BYTES / 2


async def test_a_role_is_ready_from_the_first_listing_until_it_restarts(agent):
    async def times():
        (one,) = (await agent.ask()).listed
        return one.role_health, one.ready_s, one.running_s

    agent.place("till")
    report(agent, role="till")
    assert await times() == ("healthy", 0.0, 0.0)
    agent.time.now += 5
    report(agent, role="till")
    assert await times() == ("healthy", 5.0, 5.0)
    agent.place("till")
    assert await times() == ("healthy", 0.0, 5.0)
    agent.place("till", "failed")
    assert await times() == ("failed", None, 5.0)
