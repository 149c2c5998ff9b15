"""The role type `job` with real processes: results, output, timeouts, changes during a run, and invalid parameters."""

import pathlib

import msgspec
import pytest

from nodeagent.roles import job_type
from nodeagent.supervision import active_state, job_folder
from tests.integration import nodes
from tests.integration.programs.process_roles import asynchronous
from tests.support import conditions, timers
from tiercast.api import job_messages

pytestmark = pytest.mark.integration
CATALOGUE = {job_type.TYPE.name: job_type.TYPE}


def job(script, **more):
    return ("backup", "job", {"command": ["sh", "-c", script], **more})


def submit(folder, number, **parameters):
    assert folder.submit(job_folder.Request(number, f"{number:016x}", job_messages.REQUEST, parameters)) == ""


async def result_of(folder, number):
    await conditions.eventually(lambda: folder.result(f"{number:016x}").is_finished)
    return folder.result(f"{number:016x}")


@asynchronous
async def test_requests_run_once_and_in_turn_and_a_change_waits_for_the_next_run(tmp_path):
    folder = job_folder.Folder(tmp_path, "backup")
    script = "echo $0 >> runs; until test -e gate; do sleep 0.01; done; cat {files}/note; exit 3"
    async with nodes.Node(tmp_path, CATALOGUE).life() as node:
        node.take(job(script, files={"note": "one\n\nend\n"}))
        await node.reaches("ready")
        for number in (1, 2, 1):
            submit(folder, number)
        await conditions.eventually((node.state_of("backup") / "runs").exists)
        node.take(job(script, files={"note": "x" * 70_000}))
        await node.reaches("ready")
        assert folder.result(f"{2:016x}") == job_messages.Result()
        (node.state_of("backup") / "gate").touch()
        first, second = await result_of(folder, 1), await result_of(folder, 2)
        assert (first.run.result, first.run.exit_code, first.output) == ("failed", 3, "one\n\nend\n")
        assert (second.run.output_bytes, second.output) == (70_000, "x" * job_messages.OUTPUT_BYTES)
        submit(folder, 1)
        assert (folder.requests(), len(folder.status().runs)) == ([], 2)
        await node.reaches("ready")
    assert folder.submit(job_folder.Request(3, "3" * 16, job_messages.REQUEST)) == job_messages.NOT_READY


@asynchronous
async def test_a_job_that_ignores_its_timeout_is_killed_with_all_its_processes(tmp_path):
    folder = job_folder.Folder(tmp_path, "backup")
    script = "trap '' TERM; setsid sh -c 'echo $$ > child; exec sleep 1000' & echo $$ > parent; sleep 1000"
    async with nodes.Node(tmp_path, CATALOGUE).life() as node:
        node.take(job(script, timeout="10m", stop={"timeout": "100ms"}))
        await node.reaches("ready")
        submit(folder, 1)
        pid_files = [node.state_of("backup") / name for name in ("parent", "child")]
        await conditions.eventually(lambda: all(file.exists() and file.read_text() for file in pid_files))
        await timers.skip(600)
        assert (await result_of(folder, 1)).run.result == "timed-out"
        for file in pid_files:
            command_line = pathlib.Path("/proc", file.read_text().strip(), "cmdline")
            assert not command_line.exists() or not command_line.read_bytes()


@asynchronous
async def test_a_missed_run_is_caught_up_and_stopping_the_role_interrupts_it(tmp_path):
    folder = job_folder.Folder(tmp_path, "backup")
    folder.save(job_folder.Record(schedule="@yearly UTC", covered=1e9))
    async with nodes.Node(tmp_path, CATALOGUE).life() as node:
        node.take(job("touch began; exec sleep 1000", schedule="@yearly", catch_up=True))
        await conditions.eventually((node.state_of("backup") / "began").exists)
    assert [(run.trigger, run.result) for run in folder.record().status.runs] == [("catch-up", "interrupted")]


@pytest.mark.parametrize(
    ("params", "cause"),
    [
        ({"schedule": "0 25 * * *"}, "from 0 to 23"),
        ({"schedule": "0 0 2 * * *"}, "five fields"),
        ({"schedule": "0 0 30 2 *"}, "does not exist in the given month"),
        ({"schedule": "*/0 * * * *"}, "from 0 to 59"),
        ({"schedule": ""}, "five fields"),
        ({"schedule": "@reboot"}, "@hourly"),
        ({"spread": "5m"}, "requires a schedule"),
        ({"timeout": "0s"}, "more than 0s"),
        ({"ready": {"tcp": 80}}, "does not apply"),
        ({"parameters": ["path"]}, "variable PATH"),
        ({"parameters": ["a-b", "a_b"]}, "set twice"),
        ({"parameters": ["a"], "environment": {"A": "1"}}, "set twice"),
        ({"parameters": ["tiercast_role"]}, "TIERCAST_"),
        ({"parameters": ["a=b"]}, "invalid parameter name"),
        ({"parameters": ["a"], "schedule": "@daily"}, "must have a default"),
        ({"retries": -1}, ">= 0"),
    ],
)
def test_invalid_parameters_are_rejected_with_their_cause(params, cause):
    with pytest.raises(msgspec.ValidationError, match=cause):
        job_type.TYPE.read({"command": ["true"], **params})


@asynchronous
async def test_a_run_is_retried_with_its_parameters_until_it_succeeds_or_has_no_retries_left(tmp_path):
    folder = job_folder.Folder(tmp_path, "backup")
    script = 'echo "$RECEIPT $N" | tee -a attempts; test $(wc -l < attempts) = 2'
    parameters = {"receipt": {}, "copies": {"default": 1, "environment": "N"}}
    async with nodes.Node(tmp_path, CATALOGUE).life() as node:
        node.take(job(script, parameters=parameters, retries=2, retry_delay="1ms"))
        await node.reaches("ready")
        submit(folder, 1, receipt="{state} $(x)")
        submit(folder, 2, receipt="", copies="3")
        submit(folder, 3)
        results = [await result_of(folder, number) for number in (1, 2, 3)]
    assert [(one.run.result, one.run.attempts, one.output) for one in results] == [
        ("succeeded", 2, "{state} $(x) 1\n"),
        ("failed", 3, " 3\n"),
        ("failed", 1, ""),
    ]
    assert "receipt" in results[2].run.detail


@asynchronous
async def test_a_job_that_follows_a_group_runs_only_while_its_instance_is_active(tmp_path):
    folder = job_folder.Folder(tmp_path, "backup")

    def become(mode):
        worker = tmp_path / "nodes" / "db1"
        worker.mkdir(parents=True, exist_ok=True)
        active_state.write_grant(worker, "db1", active_state.ModeGrant(mode))
        active_state.write_state(worker, "db1", active_state.State(mode, active_state.own_process()))

    async with nodes.Node(tmp_path, CATALOGUE).life() as node:
        node.take(job("touch began; exec sleep 1000", follows="db1", retries=1))
        await node.reaches("ready")
        become(active_state.Mode.STANDBY)
        submit(folder, 1)
        assert (await result_of(folder, 1)).run.result == "skipped"
        become(active_state.Mode.ACTIVE)
        submit(folder, 2)
        await conditions.eventually((node.state_of("backup") / "began").exists)
        become(active_state.Mode.STANDBY)
        run = (await result_of(folder, 2)).run
        assert (run.result, run.attempts) == ("interrupted", 1)


@asynchronous
async def test_a_job_whose_worker_was_dormant_keeps_its_parameters_if_a_change_is_rejected(tmp_path):
    folder = job_folder.Folder(tmp_path, "backup")
    async with nodes.Node(tmp_path, CATALOGUE).life() as node:
        node.take(job("echo old"))
        await node.reaches("ready")
        await node.host.stop(is_pause=True)
    async with nodes.Node(tmp_path, CATALOGUE).life() as node:
        node.take(("backup", "job", {"command": ["/nonexistent"]}))
        request = job_folder.Request(1, f"{1:016x}", job_messages.REQUEST)
        await conditions.eventually(lambda: folder.submit(request) == "")
        assert (await result_of(folder, 1)).output == "old\n"


@asynchronous
async def test_the_end_of_a_run_does_not_stop_the_check_of_a_change(tmp_path):
    folder = job_folder.Folder(tmp_path, "backup")
    script = "touch running; until test -e checking; do sleep 0.01; done"
    check = ["sh", "-c", "touch checking; until test -e gate; do sleep 0.01; done"]
    async with nodes.Node(tmp_path, CATALOGUE).life() as node:
        node.take(job(script))
        await node.reaches("ready")
        submit(folder, 1)
        await conditions.eventually((node.state_of("backup") / "running").exists)
        node.take(job("echo new", check=check))
        assert (await result_of(folder, 1)).run.result == "succeeded"
        (node.state_of("backup") / "gate").touch()
        await node.reaches("ready")
        submit(folder, 2)
        assert (await result_of(folder, 2)).output == "new\n"
