"""The coordinator's part of jobs, and accounts that are limited to sites."""

import anyio
import msgspec
import pytest

from coordinator.programs.jobs import receipts, runs
from coordinator.request import permissions
from tests.unit.coordinator.programs.job_world import System
from tiercast.api import base, job_messages, jobs, people, programs, routes
from tiercast_core.propagation import operations
from tiercast_core.propagation.parent import requests

pytestmark = pytest.mark.anyio
Verb = base.Verb


async def test_results_of_an_offline_period_reach_status_events_and_metrics_once():
    system = await System().begin()
    system.connect("succeeded", "failed", "failed", "succeeded", "timed-out")
    await system.collect()
    await system.change_leader()
    await system.collect()
    assert (await system.ask(Verb.STATUS))["failed_jobs"] == ["backup-n1"]
    families = {family["name"]: family for family in (await system.ask(Verb.METRICS))["families"]}
    assert [sample["value"] for sample in families["tiercast_job_last_success_timestamp_seconds"]["samples"]] == [7.0]
    system.connect("succeeded", "failed", "failed", "succeeded", "timed-out", "succeeded")
    await system.collect()
    assert await system.events() == [("n1", state) for state in ("failed", "succeeded", "timed-out", "succeeded")]
    assert (await system.ask(Verb.STATUS))["failed_jobs"] == []


async def test_a_queued_run_survives_a_new_leader_and_is_sent_once_unless_it_has_expired():
    system = await System().begin()
    await system.ask(Verb.JOB_START, jobs.StartRuns(roles=("backup-n1",), when_back_s=30))
    (run,) = (await system.ask(Verb.JOB_START, jobs.StartRuns(roles=("backup-n1",), when_back_s=3600)))["runs"]
    assert run["state"] == "queued"
    await system.change_leader()
    system.connect()
    for _ in range(2):
        await system.collect()
        system.world.clock.now += 1
    assert [(order.role, order.run) for order in system.orders()] == [("backup-n1", run["id"])]
    assert await system.events() == [("n1", "expired")]


async def test_the_history_outlives_a_leader_and_a_server_within_its_limits_and_hides_output_from_viewers():
    system = await System().begin()
    for first in (0, 10, *range(30, 120, 20)):  # two reports overlap, and the others come from new machines
        system.connect(*["failed"] * 20, first=first)
        await system.ask(Verb.JOBS)
        await system.collect()
    await system.change_leader()
    request = jobs.ReadHistory(role="backup-n1")
    runs = (await system.ask(Verb.JOB_HISTORY, request))["runs"]
    assert [run["id"] for run in runs] == [str(number) for number in range(129, 29, -1)]
    assert [run["last_lines"] for run in runs[9:11]] == ["error 120", ""]
    await system.world.add(system.mic, "reader", "viewer")
    token = (await system.world.login(system.mic, "reader"))[1]["token"]
    runs = (await system.ask(Verb.JOB_HISTORY, request, token=token))["runs"]
    assert (len(runs), {run["last_lines"] for run in runs}) == (100, {""})


async def test_parameters_are_checked_before_any_run_and_stay_with_a_queued_run():
    system = await System().begin()
    for values in ({"dya": "1"}, {"day": "x" * 1025}, {"day": "\0"}):
        assert await system.ask(Verb.JOB_START, jobs.StartRuns(roles=("backup-n1",), parameters=values)) == "refused"
    await system.ask(Verb.JOB_START, jobs.StartRuns(roles=("backup-n1",), when_back_s=3600, parameters={"day": "3"}))
    await system.change_leader()
    system.connect()
    await system.collect()
    assert [order.parameters for order in system.orders()] == [{"day": "3"}]


async def test_an_older_receipt_does_not_replace_the_result_in_a_newer_one():
    system = await System().begin()
    runs = (
        job_messages.Run("a", "schedule", 60.0, "succeeded"),
        job_messages.Run("b", "schedule", 120.0, "failed"),
    )
    for count in (2, 1):
        report = job_messages.Report(0.0, dict.fromkeys(("backup-n1", "backup-c1"), job_messages.Status(runs[:count])))
        assert await receipts.record_reports(system.mic.ctx, {"n1": report}) == ("backup-n1",)
    history = await system.ask(Verb.JOB_HISTORY, jobs.ReadHistory(role="backup-n1"))
    assert [run["id"] for run in history["runs"]] == ["b", "a"]
    assert (await system.ask(Verb.JOB_HISTORY, jobs.ReadHistory(role="backup-c1")))["runs"] == []


async def queued_by_an_operator():
    system = await System().begin()
    await system.world.add(system.mic, "local", "operator", sites=people.SiteLimit(site="north"))
    token = (await system.world.login(system.mic, "local"))[1]["token"]
    await system.ask(Verb.JOB_START, jobs.StartRuns(roles=("backup-n1",), when_back_s=86400), token=token)
    return system, token


@pytest.mark.parametrize("change", ["removed", "created again", "demoted", "moved", "logged out"])
async def test_a_queued_run_starts_only_if_its_requester_may_still_start_it(change):
    system, token = await queued_by_an_operator()
    system.world.clock.now += 1
    if change in {"removed", "created again"}:
        await system.ask(Verb.PERSON_REMOVE, people.RemovePerson(name="local", domain="acme"))
    if change == "created again":
        await system.world.add(system.mic, "local", "operator")
    if change == "demoted":
        await system.ask(Verb.PERSON_ROLE, people.SetRole(name="local", role="viewer"))
    if change == "moved":
        limit = people.SiteLimit(site="central")
        await system.ask(Verb.PERSON_ROLE, people.SetRole(name="local", role="operator", sites=limit))
    if change == "logged out":
        await system.ask(Verb.LOGOUT, people.Logout(), token=token)
    await system.change_leader()
    system.connect()
    await system.collect()
    expected = (1, []) if change == "logged out" else (0, [("n1", "cancelled")])
    assert (len(system.orders()), await system.events()) == expected
    assert not any(job["queued"] for job in (await system.ask(Verb.JOBS))["jobs"])


async def test_a_queued_run_is_listed_with_its_requester_and_stays_cancelled_under_a_new_leader():
    system, token = await queued_by_an_operator()
    ((run,),) = (job["queued"] for job in (await system.ask(Verb.JOBS, token=token))["jobs"])
    assert run["author"] == "local"
    assert await system.ask(Verb.JOB_CANCEL, jobs.CancelRuns(roles=("backup-c1",)), token=token) == "not_found"
    assert await system.ask(Verb.JOB_CANCEL, jobs.CancelRuns(roles=("backup-n1",), id="other")) == {"runs": []}
    (cancelled,) = (await system.ask(Verb.JOB_CANCEL, jobs.CancelRuns(roles=("backup-n1",)), token=token))["runs"]
    assert (cancelled["id"], cancelled["state"]) == (run["id"], "cancelled")
    await system.change_leader()
    system.connect()
    await system.collect()
    assert (system.orders(), await system.events()) == ([], [("n1", "cancelled")])


@pytest.mark.parametrize("role", ["mic1", "dc1", "ws1"])
async def test_an_operator_of_the_master_site_cannot_restart_what_serves_every_site(role):
    system = await System().begin()
    await system.world.add(system.mic, "local", "operator", sites=people.SiteLimit(site="central"))
    token = (await system.world.login(system.mic, "local"))[1]["token"]
    assert await system.ask(Verb.RESTART, programs.Restart(role), token=token) == "not_allowed"
    assert await system.ask(Verb.RESTART, programs.Restart("backup-c1"), token=token) != "not_allowed"


async def test_a_repeated_request_names_the_same_run_and_only_jobs_can_be_run():
    system = await System().begin()
    system.connect()
    for key in ("same", "same", "other"):
        await system.ask(Verb.JOB_START, jobs.StartRuns(roles=("backup-n1",)), request=key)
    first, again, other = system.orders()
    assert first.run == again.run != other.run
    assert await system.ask(Verb.JOB_START, jobs.StartRuns(roles=("backup-n1", "mic1"))) == "refused"
    assert len(system.orders()) == 3


async def start_with_answers(system, monkeypatch, *codes):
    """Start a run whose requests get these answers in turn, and return its state. The last answer is repeated."""
    monkeypatch.setattr(runs, "REPEAT_S", 0.001)
    codes, answer = list(codes), system.tree._answer

    def answer_in_turn(link, ask):
        if ask.verb == operations.JOB_START.name:
            system.tree.answers[ask.verb] = (codes.pop(0) if len(codes) > 1 else codes[0], b"")
        answer(link, ask)

    monkeypatch.setattr(system.tree, "_answer", answer_in_turn)
    with anyio.fail_after(60):
        return (await system.ask(Verb.JOB_START, jobs.StartRuns(roles=("backup-n1",))))["runs"][0]["state"]


@pytest.mark.parametrize("meanwhile", [(), (requests.UNREACHABLE,) * 3, (requests.LOST, job_messages.NOT_READY)])
async def test_a_lost_start_is_repeated_with_the_same_run_until_the_server_confirms_it(monkeypatch, meanwhile):
    system = await System().begin()
    system.connect()
    assert await start_with_answers(system, monkeypatch, requests.LOST, *meanwhile, "") == "waiting"
    orders = system.orders()
    assert len(orders) == len({order.number for order in orders}) == len(meanwhile) + 2
    assert len({order.run for order in orders}) == 1


@pytest.mark.parametrize("afterwards", [requests.UNREACHABLE, job_messages.NOT_READY])
async def test_a_lost_start_that_is_never_confirmed_stays_unknown(monkeypatch, afterwards):
    system = await System().begin()
    system.connect()
    monkeypatch.setattr(runs, "WITHIN_S", 0.2)
    assert await start_with_answers(system, monkeypatch, requests.LOST, afterwards) == "unknown"


@pytest.mark.parametrize(("code", "state"), [(requests.UNREACHABLE, "offline"), (job_messages.NOT_READY, "rejected")])
async def test_a_start_that_certainly_failed_is_not_repeated(monkeypatch, code, state):
    system = await System().begin()
    system.connect()
    assert await start_with_answers(system, monkeypatch, code, "") == state
    assert len(system.orders()) == 1


@pytest.mark.parametrize("limit", [people.SiteLimit(site="nor*"), people.SiteLimit(label="region=north")])
async def test_a_limited_operator_acts_at_its_sites_and_nowhere_else(limit):
    system = await System().begin()
    system.connect()
    await system.world.add(system.mic, "local", "operator", sites=limit)
    token = (await system.world.login(system.mic, "local"))[1]["token"]

    async def ask(verb, request=None):
        return await system.ask(verb, request, token=token)

    assert (limit.site or limit.label) in (await ask(Verb.WHOAMI))["site_limit"]
    assert [site["site"] for site in (await ask(Verb.STATUS))["sites"]] == ["north"]
    assert [job["role"] for job in (await ask(Verb.JOBS))["jobs"]] == ["backup-n1"]
    assert (await ask(Verb.JOB_START, jobs.StartRuns(roles=("backup-n1",))))["runs"][0]["state"] == "waiting"
    for verb, request in (
        (Verb.JOB_START, jobs.StartRuns(roles=("backup-c1",))),
        (Verb.JOB_RESULTS, jobs.ReadRuns(runs={"backup-c1": "0" * 16})),
        (Verb.JOB_HISTORY, jobs.ReadHistory(role="backup-c1")),
        (Verb.RESTART, programs.Restart("backup-c1")),
        (Verb.LOG, programs.ReadLog(role="backup-n1", on="c1")),
        (Verb.DESCRIBE, base.Describe("c1")),
    ):
        assert await ask(verb, request) == "not_found", verb
    logins = {Verb.LOGIN, Verb.SSO_OFFER, Verb.SSO_START, Verb.SSO_FINISH, Verb.POD_LOGIN}
    for verb in routes.BY_VERB.keys() - permissions.AT_SITES - logins:
        assert await ask(verb) == "not_allowed", verb
    assert await system.ask(Verb.PERSON_ROLE, people.SetRole(name="local", role="administrator")) == "usage"
    await system.ask(Verb.PERSON_ROLE, people.SetRole(name="local", role="operator", sites=people.SiteLimit()))
    assert len((await ask(Verb.JOBS))["jobs"]) == 2
    assert (await ask(Verb.WHOAMI))["site_limit"] == ""


async def test_a_limit_must_name_known_sites_and_survives_an_export():
    system = await System().begin()
    for limit in (people.SiteLimit(site="nrth"), people.SiteLimit(label="region!=nrth")):
        assert await system.ask(Verb.PERSON_ADD, people.AddPerson(name="local", sites=limit)) == "not_found"
    await system.world.add(system.mic, "local", sites=people.SiteLimit(site="north"))
    exported = msgspec.convert(await system.ask(Verb.DOMAIN_EXPORT, people.ExportDomain(domain="acme")), people.Carried)
    await system.ask(Verb.PERSON_REMOVE, people.RemovePerson(name="local", domain="acme"))
    await system.ask(Verb.DOMAIN_IMPORT, people.ImportDomain(file=exported))
    assert (await system.ask(Verb.PEOPLE))["people"][0]["sites"] == {"site": "north", "label": ""}
