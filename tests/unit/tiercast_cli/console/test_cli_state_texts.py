"""Texts about the state of roles, stages and connections agree with each other and use no library's wording."""

import ssl

import msgspec
import pytest

from tests.support import fake_mic_holds
from tiercast.api import base, stages
from tiercast.connection import connections
from tiercast_cli.console.output import role_text
from tiercast_cli.console.output import stages as stages_text


@pytest.mark.parametrize(("refused", "word"), [(True, "refused"), (False, "failed")])
def test_a_role_with_rejected_parameters_is_described_as_refused(refused, word):
    role = base.RoleView("web", "process", "failed", "accepted", "r2", "", "", refused=refused)
    assert role_text.state_of(role) == word


@pytest.mark.parametrize(("ready", "is_named"), [(1, True), (2, False)])
def test_the_progress_of_a_stage_does_not_wait_for_a_server_that_it_counts_as_ready(ready, is_named):
    stage = stages.Stage("pilot", "running", 2, 2, ready, 0, ("n2", "n3"))
    view = msgspec.structs.replace(fake_mic_holds.STAGED, stage=1, stages=(stage,), waiting_for="servers")
    assert (view.reason in stages_text.progress(view)) is is_named


@pytest.mark.parametrize("kind", [ssl.SSLEOFError, ssl.SSLZeroReturnError, ssl.SSLError])
def test_a_broken_tls_connection_is_explained_without_the_source_location_in_the_library(kind):
    reason = connections.failure_reason(kind(8, "EOF occurred in violation of protocol (_ssl.c:2427)"))
    assert "connection" in reason
    assert "_ssl" not in reason
