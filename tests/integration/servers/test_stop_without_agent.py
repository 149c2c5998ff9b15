"""`server stop` stops the programs properly although the server agent has gone."""

import shutil

import msgspec
import pytest

from nodeagent.supervision import orphans
from tests.integration.servers import lone_agent
from tiercast_core.document import model

pytestmark = pytest.mark.integration


def test_programs_stop_with_their_own_signal_and_in_their_order(tmp_path, monkeypatch):
    journal = tmp_path / "journal"

    def program(name, delay_s, **more):
        script = f"trap 'sleep {delay_s}; echo {name} >> {journal}; exit' INT; while :; do sleep 0.2; done"
        params = {"command": ["sh", "-c", script], "stop": {"signal": "SIGINT"}, **more}
        return model.Role(type="process", params=params)

    roles = {"db": program("db", 0), "shop": program("shop", 0.5, start_after=["db"])}
    structure = {"central": {"c1": tuple(roles)}}
    document = msgspec.structs.replace(lone_agent.document(), roles=roles, structure=structure)
    monkeypatch.setattr(lone_agent, "document", lambda: document)
    server = lone_agent.Server(tmp_path / "c1")
    server.start()
    try:
        lone_agent.until(lambda: server.status()["level"] == "ready", "the programs run")
        server.kill()
        stopped = lone_agent.ask_to_stop(server)
        assert stopped.returncode == 0, stopped.stderr
        assert journal.read_text().split() == ["shop", "db"]
        assert not [one for folder in server.layout.nodes.iterdir() for one in orphans.find_processes(folder)]
        assert "nothing to stop" in lone_agent.ask_to_stop(server).stderr
    finally:
        server.kill()
        for folder in server.layout.nodes.iterdir():
            orphans.kill_all(folder)


def test_a_copy_of_the_directory_leaves_the_originals_programs_alone(tmp_path, monkeypatch):
    roles = {"shop": model.Role(type="process", params={"command": ["sleep", "600"]})}
    structure = {"central": {"c1": ("shop",)}}
    document = msgspec.structs.replace(lone_agent.document(), roles=roles, structure=structure)
    monkeypatch.setattr(lone_agent, "document", lambda: document)
    server, copy = (lone_agent.Server(tmp_path / name) for name in ("c1", "copy"))

    def processes(one):
        return {process for folder in one.layout.nodes.iterdir() for process in orphans.find_processes(folder)}

    server.start()
    try:
        lone_agent.until(
            lambda: len(processes(server)) == 2 and server.status()["level"] == "ready", "the program runs"
        )
        before = processes(server)
        shutil.rmtree(copy.layout.root)
        shutil.copytree(server.layout.root, copy.layout.root, ignore=shutil.ignore_patterns("*.sock"))
        assert "nothing to stop" in lone_agent.ask_to_stop(copy).stderr
        copy.start()
        lone_agent.until(lambda: len(processes(copy) - before) == 2, "the copy runs its own program")
        assert lone_agent.ask_to_stop(copy).returncode == 0
        assert (processes(server), processes(copy)) == (before, set())
    finally:
        for one in (server, copy):
            if one.process is not None:
                one.kill()
            for folder in one.layout.nodes.glob("*"):
                orphans.kill_all(folder)
