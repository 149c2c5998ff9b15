"""A technician at a server without a line is told why a job or a server is not ready."""

import msgspec
import pytest

from tiercast import errors
from tiercast_cli.local.agent import import_bundle, role_commands
from tiercast_core import names
from tiercast_core.propagation import bundles
from tiercast_core.propagation.protocol import messages, server_status

WAITING = "waiting for its secrets from the coordinator"


def test_run_job_says_what_the_job_is_waiting_for(tmp_path, monkeypatch):
    state = server_status.RoleStatus("backup", "job", "progressing", "accepted", "r4", "secret_missing", WAITING)
    monkeypatch.setattr(role_commands._AgentClient, "find", lambda _server, _name: ("node", state))
    with pytest.raises(errors.RefusedError, match=WAITING):
        role_commands.run_job.callback(str(tmp_path), "backup")


def test_an_import_gives_the_reason_only_for_the_revision_of_the_bundle():
    bundle = bundles.Bundle("north", names.Version(1, 4), 1, (), (), {})
    ack = messages.AckState(
        bundle.version, "", messages.Level.ACCEPTED, messages.Outcome.OK, names.Epoch(1, 1), detail=WAITING
    )
    assert WAITING in import_bundle._describe_server_progress(bundle, ack)
    older = msgspec.structs.replace(ack, version=names.Version(1, 3))
    ready = msgspec.structs.replace(ack, level=messages.Level.READY)
    for other in (older, ready, None):
        assert WAITING not in import_bundle._describe_server_progress(bundle, other)
