"""Fetch first, then switch: a role waits for its artifacts, and its server reports how far they have come."""

import msgspec
import pytest

from nodeagent.basedrole import events
from nodeagent.roles import process_type
from nodeagent.servershell import acks
from nodeagent.servershell import events as agent_events
from tests.support.artifact_worker import NEW, OLD, SHOP, Worker, configured
from tiercast_core import names, role
from tiercast_core.propagation.protocol import messages

STARTED = (events.RoleStarted(SHOP), events.HealthReported(SHOP, role.Report(role.Health.HEALTHY)))


def test_the_old_version_runs_without_a_timeout_until_the_new_one_has_arrived():
    worker = Worker()
    worker.feed(configured(1, OLD), *STARTED)
    assert worker.feed(configured(2, NEW, awaits=True)) == []
    worker.now = 86400.0
    assert worker.feed(events.Tick(), events.Retry()) == []
    assert (worker.ack.outcome, worker.ack.code) == (messages.Outcome.OK, messages.ARTIFACT_PENDING)
    assert worker.ack.artifacts == (OLD.params["artifacts"]["app"],)
    assert worker.feed(events.MissingDownloadsChanged({})) == [events.Apply(SHOP, OLD, NEW)]


def test_a_role_reports_the_artifacts_of_an_earlier_run_until_that_run_has_ended():
    worker, newest = Worker(), msgspec.structs.replace(NEW, params={"artifacts": {"app": "shop/3"}})
    finishing = events.HealthReported(SHOP, role.Report(role.Health.HEALTHY, role.EARLIER_RUN))
    worker.feed(configured(1, OLD), *STARTED)
    for revision, wanted in ((2, NEW), (3, newest)):
        worker.feed(configured(revision, wanted), events.RoleAppliedHot(SHOP), finishing)
    assert worker.ack.level is messages.Level.READY
    assert worker.ack.artifacts == (OLD.params["artifacts"]["app"], "shop/3")
    worker.feed(STARTED[1])
    assert worker.ack.artifacts == ("shop/3",)


def test_a_restart_or_a_reboot_during_the_download_starts_the_old_version():
    worker = Worker()
    assert worker.feed(events.LastGoodLoaded((OLD,)), configured(2, NEW, awaits=True), *STARTED) == [
        events.Start(SHOP, OLD)
    ]
    assert worker.feed(events.Restart(SHOP), events.RoleStopped(SHOP))[-1] == events.Start(SHOP, OLD)


def test_a_new_role_starts_only_with_its_artifacts():
    worker = Worker()
    assert worker.feed(configured(1, NEW, awaits=True)) == []
    assert worker.feed(events.MissingDownloadsChanged({})) == [events.Start(SHOP, NEW)]


def test_a_rollback_during_the_download_restarts_nothing():
    worker = Worker()
    worker.feed(configured(1, OLD), *STARTED)
    assert worker.feed(configured(2, NEW, awaits=True), configured(3, OLD)) == []
    assert worker.ack.level is messages.Level.READY


@pytest.mark.parametrize(
    ("waits", "download", "outcome", "code"),
    [
        (True, agent_events.Download("40%"), "ok", messages.ARTIFACT_PENDING),
        (True, agent_events.Download("40%", "disk_full"), "failed", "disk_full"),
        (False, agent_events.Download("40%", is_repair=True), "ok", messages.ARTIFACT_DAMAGED),
    ],
)
def test_a_server_fails_only_if_its_download_needs_an_operator(waits, download, outcome, code):
    pending = messages.RoleAck(SHOP, messages.Level.ACCEPTED, messages.Outcome.OK, messages.ARTIFACT_PENDING)
    verdict = messages.AckState(
        names.Version(1, 2),
        "",
        messages.Level.ACCEPTED,
        messages.Outcome.OK,
        messages.NO_EPOCH,
        roles=(pending,) * waits,
    )
    verdict = acks.with_downloads(verdict, {SHOP: download})
    assert (verdict.outcome, verdict.code, verdict.detail[-3:]) == (outcome, code, "40%")


@pytest.mark.parametrize(
    "params",
    [
        {"artifacts": {"app": "shop 1"}},
        {"artifacts": {"app": "../shop"}},
        {"artifacts": {"app": "shop/1@sha256:abc"}},
        {"artifacts": {"my app": "shop/1"}},
        {"artifacts": {f"app{number}": "shop/1" for number in range(9)}},
        {"directory": "{artifact:app}"},
    ],
)
def test_invalid_references_are_rejected(params):
    with pytest.raises(msgspec.ValidationError):
        process_type.TYPE.read({"command": ["true"], **params})
