"""A pilot judges a release by the ports and the metrics of a real program."""

import sys

import pytest

from bench import ports
from nodeagent.roles import probe_params
from tests.integration import nodes, processes
from tests.integration.programs.process_roles import asynchronous
from tests.support import conditions, manual
from tiercast.common import backoff
from tiercast.metrics import experiment
from tiercast_core.settings import program_starts

pytestmark = pytest.mark.integration
SERVICE = str(manual.DOCS.parent / "tests/support/measured_service.py")
LISTENS = (
    "import socket, time; held = socket.create_server(('127.0.0.1', 0)); print('open', flush=True); time.sleep({})"
)


@asynchronous
async def test_a_release_whose_requests_fail_twice_falls_back(tmp_path, monkeypatch):
    monkeypatch.setattr(experiment, "SHORT_PAUSE_S", 0.1)
    monkeypatch.setattr(experiment, "SHORTEST_RUN_S", 2.0)
    intervals, on_reading, port = [], experiment.Experiment.on_reading, ports.free()

    def note_reading(self, *arguments):
        on_reading(self, *arguments)
        intervals.append(self.summarize().traffic)

    def till(rule):
        params = {"command": [sys.executable, "-S", SERVICE, "till", str(port)], "environment": {"TILL_RULE": rule}}
        return "till", "process", params | {"ready": {"tcp": port}, "metrics": {"port": port}}

    monkeypatch.setattr(experiment.Experiment, "on_reading", note_reading)
    async with nodes.Node(tmp_path).life() as node:
        node.take(till("good"))
        await conditions.eventually(lambda: sum(map(bool, intervals)) >= 5)
        node.is_on_trial = True
        node.take(till("bad"))
        rules = node.state_of("till") / "till.rules"
        await conditions.eventually(lambda: len(rules.read_text().split()) == 5, within_s=90)
        assert rules.read_text().split() == ["good", "bad", "good", "bad", "good"]
        await node.reaches("accepted", "failed", "worse_than_before")


@pytest.mark.parametrize(
    ("is_on_trial", "script", "state"),
    [
        (True, "import time; time.sleep(600)", ("accepted", "failed", "ready_timeout")),
        (True, LISTENS.format(601), ("ready",)),
        (False, "import time; time.sleep(600)", ("ready",)),
    ],
    ids=["no port", "another port", "no pilot"],
)
@asynchronous
async def test_a_program_that_has_listened_must_listen_again(tmp_path, monkeypatch, is_on_trial, script, state):
    monkeypatch.setattr(probe_params, "_QUICK_DEFAULT", probe_params.Ready(after="100ms"))
    monkeypatch.setattr(program_starts, "SCAN_S", 0.05)
    if len(state) > 1:
        monkeypatch.setattr(backoff, "slow_start_s", lambda _longest_s: 1.0)
    async with nodes.Node(tmp_path).life() as node:
        node.take(("till", "process", {"command": list(processes.python(LISTENS.format(600)))}))
        await node.reaches("ready")
        await conditions.eventually(lambda: "open" in node.output("till"))
        node.is_on_trial = is_on_trial
        node.take(("till", "process", {"command": list(processes.python(script))}))
        await node.reaches(*state)
