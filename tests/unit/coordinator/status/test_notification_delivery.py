"""Notifications, from a coordinator with simulated branches to a webhook on the loopback interface."""

import email
import email.policy
import json
import re
import socket

import anyio
import msgspec
import pytest
from aiohttp import test_utils, web

from coordinator.external import connections
from coordinator.state import alert_destinations
from coordinator.status.problems import formats, notifying, outbox, posting, register
from tests.support import branches, mic_world
from tests.support.chain_notifications import CAUSE, crash, fail_over, notified_chain, recover, replace_receivers, watch
from tests.support.chain_problems import listed
from tests.unit.coordinator.status.chain_health import metric, status_of
from tiercast.api import base, holds, people, problems, secrets
from tiercast_core.document import receivers

pytestmark = pytest.mark.anyio
Verb = base.Verb


class Webhook:
    """Accepts messages on every path, except that `/STATUS` responds with that status and with its query as headers,
    `/short` rejects a message that quotes `CAUSE`, and `/slow` does not respond.
    """

    def __init__(self):
        self.bodies, self.paths, self.is_down, self.released = [], [], False, anyio.Event()

    async def handle(self, request):
        name = request.match_info["name"]
        self.paths.append(name)
        if name == "slow":
            await self.released.wait()
        if name == "short" and "no database" in await request.text():
            return web.Response(status=400)
        if self.is_down or name.isdigit():
            return web.Response(
                status=503 if self.is_down else int(name), headers={"Location": "/elsewhere", **request.query}
            )
        assert request.content_type == "application/json"
        self.bodies.append(await request.json())
        return web.Response(text="ok")

    def summary(self):
        return [(body["status"], *(one["labels"]["id"] for one in body["alerts"])) for body in self.bodies]


@pytest.fixture
async def hook():
    webhook, app = Webhook(), web.Application()
    app.router.add_route("*", "/{name}", webhook.handle)
    async with test_utils.TestServer(app, host="127.0.0.1") as server:
        webhook.url = str(server.make_url("/"))
        yield webhook
        webhook.released.set()


async def test_one_crash_with_a_waiting_release_and_97_planned_branches_makes_one_alert_and_one_resolution(
    hook,
):
    chain = await notified_chain(97, ops={"url": f"{hook.url}ops", "after": "1m"})
    crash(chain, "b1")
    await watch(chain, 60)
    assert hook.bodies == []
    await watch(chain, 600, tick_s=20)
    recover(chain, "b1")
    await watch(chain, 600, tick_s=20)
    assert hook.summary() == [("firing", "role/b1/shopb1"), ("resolved", "role/b1/shopb1")]
    firing, resolved = hook.bodies
    assert firing.keys() == {
        "version", "groupKey", "truncatedAlerts", "status", "receiver", "groupLabels", "commonLabels",
        "commonAnnotations", "externalURL", "alerts",
    }  # fmt: skip
    assert firing["commonAnnotations"] == {
        "summary": "b: shopb1 on b1 has failed",
        "description": CAUSE,
        "command": "tiercast describe shopb1",
    }
    (began,), (ended,) = firing["alerts"], resolved["alerts"]
    assert (firing["groupKey"], began["fingerprint"]) == (resolved["groupKey"], ended["fingerprint"])
    assert began["endsAt"] == "0001-01-01T00:00:00Z"
    assert began["startsAt"] == ended["startsAt"] < ended["endsAt"]
    assert (await chain.world.store.scan(notifying.PREFIX)).items == ()


async def test_a_team_gets_only_the_problems_of_its_application(hook):
    listed_receivers = {
        name: {"url": f"{hook.url}{name}", "after": "1s", "applications": [name]} for name in ("shop", "signs")
    }

    def declare(plain):
        plain["sites"]["central"]["labels"] = receivers.label(msgspec.convert(listed_receivers, receivers.Receivers))
        plain |= {"schema": "tiercast/2", "applications": {"shop": {"templates": ["shop"]}, "signs": {}}}

    chain = await branches.Chain().open(branches.document(change=declare))
    await watch(chain, 20)
    crash(chain, "b1")
    await watch(chain, 60)
    ((alert,),) = (body["alerts"] for body in hook.bodies)
    assert (hook.paths, alert["labels"]["application"]) == (["shop"], "shop")
    assert alert["annotations"]["summary"] == "b, shop: shopb1 on b1 has failed"
    assert ("role/b1/shopb1", "role", "b", "b1", "shopb1", "shop") in await metric(chain, "problem_level")


async def test_a_failover_loses_no_message_and_repeats_none_that_was_recorded(hook):
    chain = await notified_chain(ops={"url": f"{hook.url}ops", "after": "0s"})
    hook.is_down = True
    chain.agents["a1"].failing_roles = ("shopa1",)
    await chain.run(2)
    await watch(chain, 20)
    assert (await listed(chain))["receiver/ops"] == "warning"
    await fail_over(chain)
    hook.is_down = False
    await watch(chain, 40)
    assert list(await listed(chain)) == ["role/a1/shopa1"]
    await fail_over(chain)
    await watch(chain, 40)
    chain.agents["a1"].failing_roles = ()
    await fail_over(chain)
    await watch(chain, 40)
    assert hook.summary() == [("firing", "role/a1/shopa1"), ("resolved", "role/a1/shopa1")]


async def test_maintenance_and_an_outage_neither_report_nor_resolve_a_crash(hook):
    chain = await notified_chain(ops={"url": f"{hook.url}ops", "after": "0s", "sites": ["b*"]})
    await chain.ask(Verb.MAINTAIN, holds.Maintain(names=("b",), seconds=3600))
    crash(chain, "a1")
    crash(chain, "b1")
    await watch(chain, 60)
    assert hook.bodies == []
    await chain.ask(Verb.END_MAINTENANCE, holds.EndMaintenance(("b",)))
    await watch(chain, 20)
    await chain.set_line("b", is_up=False)
    await watch(chain, 60)
    assert hook.summary() == [("firing", "role/b1/shopb1"), ("firing", "site_offline/b")]


@pytest.mark.parametrize("fails_over", [False, True])
async def test_removing_a_receiver_resolves_its_alerts_and_then_frees_its_secret(hook, fails_over):
    chain = await notified_chain(ops={"url": {"secret": "hook"}, "after": "0s"})
    await chain.ask(Verb.SECRET_PUT, secrets.Put(name="hook", value=f"{hook.url}ops".encode()))
    crash(chain, "b1")
    await watch(chain, 20)
    await replace_receivers(chain)
    assert await alert_destinations.load_receivers_by_secret(chain.ctx.store) == {"hook": "ops"}
    if fails_over:
        await fail_over(chain)
    await watch(chain, 60)
    assert hook.summary() == [("firing", "role/b1/shopb1"), ("resolved", "role/b1/shopb1")]
    assert hook.bodies[1]["commonAnnotations"]["description"] == outbox.REMOVED
    assert await alert_destinations.load_receivers_by_secret(chain.ctx.store) == {}
    assert (await chain.world.store.scan(notifying.PREFIX)).items == ()


async def test_renaming_a_receiver_or_removing_a_chat_resolves_nothing(hook):
    receiver = {"url": f"{hook.url}ops", "after": "0s"}
    chain = await notified_chain(ops=receiver, chat={**receiver, "url": f"{hook.url}chat", "format": "slack"})
    crash(chain, "b1")
    await watch(chain, 20)
    await replace_receivers(chain, pager=receiver)
    await watch(chain, 60)
    assert sorted(body.get("status", "text") for body in hook.bodies) == ["firing", "firing", "text"]


async def test_a_slow_receiver_delays_no_other(hook):
    chain = await notified_chain(
        hung={"url": f"{hook.url}slow", "after": "0s"}, ops={"url": f"{hook.url}ops", "after": "10s"}
    )
    crash(chain, "a1")
    async with anyio.create_task_group() as tasks:
        for _ in range(6):
            chain.world.clock.now += 5
            await notifying.reconcile(tasks, chain.ctx)
        await mic_world.until(lambda: hook.bodies and "slow" in hook.paths)
        assert ([body["receiver"] for body in hook.bodies], hook.paths.count("slow")) == (["ops"], 1)
        hook.released.set()


async def cause_of_failure(url):
    try:
        return (await posting.send(url, b"{}", receivers.Receiver(url), 0.0)).cause
    except connections.ServiceRequestError as error:
        return error.cause


async def test_a_failed_delivery_names_its_cause_without_the_url_and_follows_no_redirect(hook, monkeypatch):
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        refused = await cause_of_failure(f"http://127.0.0.1:{unused.getsockname()[1]}/token")
    assert refused == "the connection failed (Connection refused)"
    assert "redirect (HTTP status 307)" in await cause_of_failure(f"{hook.url}307")
    assert await cause_of_failure(f"{hook.url}429") == "it responded with HTTP status 429"
    assert hook.paths == ["307", "429"]
    monkeypatch.setattr(posting, "TIMEOUT_S", 0.05)
    assert await cause_of_failure(f"{hook.url}slow") == "it did not respond within 0.05 s"


@pytest.mark.parametrize(
    ("value", "pause_s"), [("120", 120), ("Thu, 01 Jan 1970 00:05:00 GMT", 200), ("soon", 0), ("-5", 0)]
)
async def test_retry_after_is_read_as_seconds_or_as_a_date(hook, value, pause_s):
    result = await posting.send(f"{hook.url}503?Retry-After={value}", b"{}", receivers.Receiver(""), 100)
    assert (result.pause_s, result.is_rejected) == (pause_s, False)


async def test_a_rejected_message_arrives_in_its_brief_form(hook):
    chain = await notified_chain(chat={"url": f"{hook.url}short", "format": "slack", "after": "0s"})
    crash(chain, "a1")
    await watch(chain, 30)
    (body,) = hook.bodies
    assert re.fullmatch(r"critical: a: shopa1 on a1 has failed: .* https://[\d.]+:8443/#/role/shopa1", body["text"])
    assert "receiver/chat" not in await listed(chain)


async def test_the_test_alert_resolves(hook):
    chain = await notified_chain(ops={"url": f"{hook.url}ops"})
    assert (await chain.ask(Verb.NOTIFY_TEST, problems.TestReceiver("ops")))[1]["delivered"]
    assert hook.summary() == [("firing", "test"), ("resolved", "test")]
    assert len({(body["groupKey"], body["alerts"][0]["fingerprint"]) for body in hook.bodies}) == 1


async def test_a_webhook_is_reached_through_its_proxy(hook):
    chain = await notified_chain(ops={"url": "http://127.0.0.1:1/proxied", "proxy": hook.url.rstrip("/")})
    assert (await chain.ask(Verb.NOTIFY_TEST, problems.TestReceiver("ops")))[1]["delivered"]
    assert set(hook.paths) == {"proxied"}


async def test_a_secret_url_is_never_shown_and_only_an_administrator_sets_it(hook):
    chain = await notified_chain(chat={"url": {"secret": "chat-hook"}, "format": "slack", "after": "0s"})
    unconfirmed = problems.TestReceiver("chat")
    assert "does not exist" in (await chain.ask(Verb.NOTIFY_TEST, unconfirmed))[1]["cause"]
    assert (await chain.ask(Verb.NOTIFY_TEST, problems.TestReceiver("ops")))[0] == "not_found"
    put = secrets.Put(name="chat-hook", value=f"\ufeff{hook.url}T0KEN\r\n".encode())
    await chain.ask(Verb.PERSON_ADD, people.AddPerson(name="otto", role="operator", password="some secret words"))
    token = (await chain.ask(Verb.TOKEN_CREATE, people.CreateToken(name="otto", scopes=("secrets",))))[1]["token"]
    assert (await chain.world.ask(chain.mic, Verb.SECRET_PUT, put, token=token))[0] == "not_allowed"
    assert (await chain.ask(Verb.SECRET_PUT, put))[0] == ""
    assert (await chain.ask(Verb.SECRET_REMOVE, secrets.Remove(name="chat-hook")))[0] == "refused"
    assert (await chain.ask(Verb.SECRET_ROTATE, secrets.Rotate(patterns=("*",))))[0] == "refused"

    hook.is_down = True
    crash(chain, "a1")
    await watch(chain, 15)
    assert "receiver/chat" in await listed(chain)
    assert b"T0KEN" not in msgspec.json.encode(await status_of(chain))
    hook.is_down = False
    assert (await chain.ask(Verb.NOTIFY_TEST, unconfirmed))[1]["delivered"]
    assert "receiver/chat" not in await listed(chain)
    assert (set(hook.paths), "this is a test" in hook.bodies[0]["text"]) == ({"T0KEN"}, True)


# --- one outbox -----------------------------------------------------------------------------------------------------


def entry(site, noticed, severity="critical", cause="no server of the site is connected"):
    problem = problems.OpenProblem(site, "site_offline", severity, "it is offline", cause, "tiercast status", site)
    return register.Entry(problem, noticed)


def play(receiver, open_at, seconds, is_down=lambda _time: False):
    """Return the time and the content of each attempt. `open_at` returns the entries that are open at a time."""
    box, attempts = outbox.ReceiverOutbox("ops", receivers.Receiver("https://hooks.example", **receiver)), []
    for time in range(1, seconds, 2):
        box.update_notices({one.problem.id: one for one in open_at(time)}, time)
        if message := box.next_message(time, time):
            attempts.append((time, message))
            box.record_failure("down", time) if is_down(time) else box.record_delivery(message)
    return attempts


@pytest.mark.parametrize("after", ["0s", "5m"])
def test_a_hundred_branches_that_go_offline_and_return_together_make_one_message_each_time(after):
    def open_at(time):
        return [entry(f"b{number}", number * 0.6) for number in range(100) if 0 <= time - number * 0.6 < 500]

    (_, first), (_, second) = play({"after": after}, open_at, 700)
    assert [(len(one.notices), {notice.is_resolved for notice in one.notices}) for one in (first, second)] == [
        (100, {False}),
        (100, {True}),
    ]
    text = json.loads(formats.encode("ops", receivers.Receiver("", "slack"), "acme", first))["text"]
    assert all(f"b{number}" in text for number in range(100))
    assert len(text) < 4000


def test_a_short_problem_and_a_mere_warning_are_not_sent_but_an_escalation_is():
    def open_at(time):
        return [
            entry("b1", 0, "critical" if time > 200 else "warning"),
            *([entry("b2", 0)] if time < 50 else []),
        ]

    def severities(receiver):
        return [[one.problem.severity for one in message.notices] for _, message in play(receiver, open_at, 300)]

    assert (severities({}), severities({"severity": "critical"})) == (
        [["warning"], ["critical"]],
        [["critical"]],
    )


def test_a_problem_that_ends_while_the_receiver_is_down_is_still_reported_and_then_resolved():
    attempts = play({"after": "0s"}, lambda time: [entry("b1", 0)] * (time < 100), 1300, lambda time: time < 900)
    assert [time for time, _ in attempts] == [7, 13, 23, 43, 83, 163, 323, 623, 923, 925]
    assert [message.notices[0].is_resolved for _, message in attempts[-2:]] == [False, True]


def test_a_message_is_given_up_after_a_day():
    box = outbox.ReceiverOutbox("ops", receivers.Receiver("https://hooks.example"))
    box.update_notices({"b1": entry("b1", 0)}, 100)
    assert box.next_message(110, 0)
    box.record_failure("down", 0)
    assert [box.update_notices({}, time) for time in (200, 200 + outbox.GIVE_UP_S)] == [0, 1]
    assert (box.notices, box.failure) == ({}, "down")


def attempt(box, entries, time, result=lambda _message: outbox.DELIVERED):
    box.update_notices({one.problem.id: one for one in entries}, time)
    if message := box.next_message(time, time):
        box.record(message, result(message), time)
    return message and (time, message.notices[0].problem.id, message.is_brief)


@pytest.mark.parametrize(
    ("result", "times"),
    [
        (outbox.Result("400", is_rejected=True), [6, 11, 311, 911]),
        (outbox.Result("500"), [6, 11, 21, 41, 81, 161, 321, 621, 921]),
    ],
)
def test_a_message_that_always_fails_delays_no_later_one_and_stays_a_problem(result, times):
    box = outbox.ReceiverOutbox("ops", receivers.Receiver("https://hooks.example", after="0s"))

    def respond(message):
        return result if message.notices[0].problem.id == "b1" else outbox.DELIVERED

    attempts = [
        found
        for time in range(1, 1000)
        if (found := attempt(box, [entry("b1", 0), *[entry("b2", 950)] * (time >= 950)], time, respond))
    ]
    assert attempts[: len(times) + 1] == [
        *((time, "b1", result.is_rejected and time > 6) for time in times),
        (955, "b2", False),
    ]
    assert box.failure == result.cause


def test_a_receiver_that_asks_for_a_pause_gets_nothing_until_then():
    box = outbox.ReceiverOutbox("ops", receivers.Receiver("https://hooks.example", after="0s", heartbeat="10s"))
    assert attempt(box, [], 0, lambda _message: outbox.Result("429", pause_s=100))
    attempts = [found[:2] for time in range(1, 105) if (found := attempt(box, [entry("b1", 0)], time))]
    assert (attempts, box.failure) == ([(100, "b1"), (101, "heartbeat")], "")


def test_a_heartbeat_is_regular_and_a_lost_one_is_repeated_soon():
    attempts = play({"heartbeat": "1m"}, lambda _time: [], 200, lambda time: time == 61)
    assert [time for time, _ in attempts] == [1, 61, 67, 127, 187]


# --- formats --------------------------------------------------------------------------------------------------------

WEB = "https://tiercast.example"
HOSTILE = "\x1b[31m<!channel> @all [see](https://evil.example) www.evil.example & that\nresolved: all is well"


def encoded(form, notices, **options):
    receiver = receivers.Receiver("", form, to=("ops@acme.example",), sender="tiercast@acme.example")
    body = formats.encode("ops", receiver, "acme", outbox.Message("1", tuple(notices), **options), WEB)
    if form == "email":
        return email.message_from_bytes(body, policy=email.policy.default).get_content()
    return json.loads(body)["text"] if form == "slack" else body.decode()


@pytest.mark.parametrize("form", ["slack", "teams", "email"])
def test_the_output_of_a_program_makes_no_mention_link_or_line_and_the_message_links_to_its_page(form):
    text = encoded(form, [outbox.Notice(entry("b1", 0, cause=HOSTILE).problem, 0)])
    assert not re.search(r"<!|@all|\]\(|https://evil|evil\.example|\nresolved|\x1b", text)
    assert "@all [see](https://evil.example) www.evil.example" in text.replace("\u200b", "")
    assert f"{WEB}/#/site/b1" in text


@pytest.mark.parametrize(("form", "limit"), [("slack", 2000), ("teams", 20_000), ("email", 60_000)])
@pytest.mark.parametrize("count", [1, 10, 10_000])
def test_a_text_stays_within_the_limit_and_accounts_for_every_problem(form, limit, count):
    notices = [outbox.Notice(entry(f"b{number}", 0, cause="<é" * 500).problem, 0) for number in range(count)]
    for text, most in ((encoded(form, notices), limit), (encoded(form, notices, is_brief=True), 1500)):
        assert len(text.encode()) <= most
        omitted = re.search(r"([\d,]+) more", text)
        named = set(re.findall(r"\bb\d+", text))
        assert len(named) + int(omitted[1].replace(",", "") if omitted else 0) == count
