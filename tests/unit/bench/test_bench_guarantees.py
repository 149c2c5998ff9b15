"""The agents of etcd and NATS do the work of Tiercast's agents, and a timed command includes the launcher."""

import os
import types

import pytest

from bench.demo import cluster
from bench.peers import client_group, etcd_clients, guarantees, nats_clients
from bench.propagation import running_system
from tiercast import errors

REVISION = bytes((0, 0, 0, 7))


@pytest.mark.parametrize("clients", [etcd_clients, nats_clients])
def test_an_agent_acknowledges_only_what_it_has_verified_and_synced(clients, tmp_path, monkeypatch):
    guarantees.prepare(running_system.Order(1, 1, False, "full", 1, tmp_path))
    wanted, steps = guarantees.Guarantees(tmp_path, "full"), []
    agent = clients.Agent(0, client_group.Receipts(), wanted.open_cache(0))
    agent.connection_made(types.SimpleNamespace(write=lambda _data: steps.append("send")))
    agent.changed(REVISION + wanted.sign(b"first"))
    monkeypatch.setattr(os, "fdatasync", lambda _descriptor: steps.append("sync"))
    steps.clear()
    with pytest.raises(errors.SignatureError):
        agent.changed(REVISION + wanted.sign(b"second").replace(b"second", b"forged"))
    assert steps == []
    agent.changed(REVISION + wanted.sign(b"second"))
    assert (steps[0], set(steps[1:])) == ("sync", {"send"})
    assert b"second" in (tmp_path / "agent0" / "newest").read_bytes()


@pytest.mark.parametrize(
    ("own", "expected"),
    [
        ("versions/0.8.0/bin/tiercast", "bin/tiercast"),
        ("versions/0.7.0/bin/tiercast", "versions/0.7.0/bin/tiercast"),
        (".venv/bin/tiercast", ".venv/bin/tiercast"),
    ],
)
def test_a_timed_command_uses_the_launcher_if_that_runs_this_version(tmp_path, monkeypatch, own, expected):
    (tmp_path / "versions" / "0.8.0").mkdir(parents=True)
    (tmp_path / "versions" / "0.8.0" / "pyvenv.cfg").touch()
    (tmp_path / "installed").write_text("0.8.0")
    monkeypatch.setattr(cluster, "command", lambda: str(tmp_path / own))
    assert cluster.user_command() == str(tmp_path / expected)
