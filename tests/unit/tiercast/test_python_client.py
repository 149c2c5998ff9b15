"""The Python client's behaviour during failures, with a scripted API."""

import subprocess
import sys
import threading

import msgspec
import pytest

import tiercast
from tests.support import conditions
from tiercast import errors, rollouts, transport
from tiercast.api import base
from tiercast.connection import api_client, contexts, polling
from tiercast_core import names


class Api:
    place = "scripted"

    def __init__(self, *script):
        self.script, self.asks = list(script), []

    def call(self, ask):
        self.asks.append(ask)
        step = self.script.pop(0) if len(self.script) > 1 else self.script[0]
        if isinstance(step, Exception):
            raise step
        return api_client.Answer(200, msgspec.json.encode(step))


def client_of(api, retry_s=5.0):
    client = tiercast.Client.__new__(tiercast.Client)
    client._api = transport.Transport(api, retry_s)
    return client


def problem(code):
    return api_client.ProblemError(api_client.Problem(code=code))


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(transport, "PAUSE_S", 0.001)
    monkeypatch.setattr(polling, "PAUSE_MIN_S", 0.001)


def test_a_write_is_repeated_with_the_same_idempotency_key():
    api = Api(errors.UnknownOutcomeError("lost"), problem("no_coordinator"), {"revision": 7})
    assert client_of(api).put("a", "1") == 7
    assert len({ask.headers["Idempotency-Key"] for ask in api.asks}) == 1


def test_a_session_continues_until_one_of_its_requests_is_repeated():
    done = {"revision": 7}
    api = Api(done, errors.UnknownOutcomeError("lost"), done, done)
    client = client_of(api)
    for _ in range(3):
        client.put("a", "1")
    first, second, _retry, third = (ask.headers["Idempotency-Key"].split(":") for ask in api.asks)
    assert (second[1], int(second[2])) == (first[1], int(first[2]) + 1)
    assert third[1] != first[1]


def test_an_unknown_outcome_is_not_reported_as_a_plain_failure():
    with pytest.raises(tiercast.UnknownOutcomeError):
        client_of(Api(errors.UnknownOutcomeError("lost"), errors.UnreachableError("down")), 0.05).put("a", "1")


def test_a_watch_resumes_after_an_outage_and_rereads_after_a_compaction():
    item = {"key": "/kv/a", "value": "1"}
    changed = {"revision": 9, "events": [{"type": "put", "item": item}]}
    api = Api(
        errors.UnreachableError("down"),
        changed,
        {"revision": 20, "reset": True},
        {"revision": 21, "items": [item]},
    )
    watch = client_of(api).watch("a", revision=5)
    assert [(changes.revision, changes.reset) for changes in (next(watch), next(watch))] == [
        (9, False),
        (21, True),
    ]
    assert ["revision=5" in ask.path for ask in api.asks[:3]] == [True, True, False]


@pytest.mark.parametrize("failure", [errors.UnreachableError("down"), problem("not_found")])
def test_a_lease_that_cannot_be_renewed_is_lost(failure):
    lease = client_of(Api({"lease": 1, "ttl_s": 0.3, "left_s": 0.3}, failure)).lease(0.3)
    assert lease.wait_lost(5)
    assert not lease.alive


def test_a_renewal_that_hangs_does_not_delay_the_next_attempt_at_another_address():
    renewed = threading.Event()

    class FirstAddressHangs(Api):
        def call(self, ask):
            if ask.path.endswith("keepalive") and ask.skip:
                renewed.set()
            elif ask.path.endswith("keepalive"):
                renewed.wait(15)
            return super().call(ask)

    with client_of(FirstAddressHangs({"lease": 1, "ttl_s": 10, "left_s": 10})).lease(10) as lease:
        assert renewed.wait(9)
        assert lease.alive


def test_a_registration_is_written_again_after_an_outage_and_revoked_at_the_end():
    lease = {"lease": 1, "ttl_s": 0.3, "left_s": 0.3, "revision": 1}
    api = Api(lease)
    with client_of(api).register("a", "1", ttl=0.3) as registration:
        api.script = [errors.UnreachableError("down")]
        conditions.until(lambda: not registration.alive, "the lease is lost")
        api.script = [lease | {"lease": 2}]
        conditions.until(lambda: registration.alive, "the key is written again")
    assert any(b'"lease":2' in request.body for request in api.asks)
    assert any(request.path.endswith("leases/2/revoke") for request in api.asks)


def test_the_history_of_a_key_outside_the_prefixes_is_an_error():
    assert client_of(Api({"revision": 1, "recorded": True})).history("flags/a") == ()
    with pytest.raises(tiercast.NotFoundError):
        client_of(Api({"revision": 1, "recorded": False})).history("flags/a")


def test_a_put_takes_either_a_lease_or_a_time_to_live():
    with pytest.raises(tiercast.UsageError):
        client_of(Api({})).put("a", "1", lease=1, ttl=5)


def test_a_put_with_a_time_to_live_is_one_request():
    api = Api({"revision": 7})
    assert client_of(api).put("a", "1", ttl=5) == 7
    assert [msgspec.json.decode(ask.body)["success"][0]["ttl_s"] for ask in api.asks] == [5]


def test_the_key_of_an_item_is_its_name_whatever_the_value_is():
    item = {"key": "L2t2L2E=", "value": "/w==", "encoding": "base64"}
    response = {
        "revision": 1,
        "items": [item],
        "events": [{"type": "put", "item": item}],
        "responses": [{"op": "get", "items": [item]}],
    }
    client = client_of(Api(response))
    found = (
        client.get("a"),
        client.poll("a").events[0].item,
        client.poll("a", revision=1).events[0].item,
        client.txn(success=[tiercast.Get("a")]).responses[0].items[0],
    )
    assert {(one.key, one.name, one.data, isinstance(one, tiercast.Item)) for one in found} == {
        ("/kv/a", "/kv/a", b"\xff", True)
    }


def test_a_repeated_transaction_never_returns_incomplete_results():
    client = client_of(Api({"revision": 7, "repeated": True}))
    assert client.delete("a") == 7
    assert [response.op for response in client.txn(success=[tiercast.Put("a", "1")]).responses] == ["put"]
    with pytest.raises(tiercast.UnknownOutcomeError):
        client.txn(success=[tiercast.Get("a")])


def test_a_write_that_a_web_role_has_forwarded_in_vain_has_an_unknown_outcome():
    with pytest.raises(tiercast.UnknownOutcomeError):
        client_of(Api(problem("lost"), problem("not_found"))).put("a", "1", lease=1)


@pytest.mark.parametrize(
    "call",
    [
        lambda client: client.put("a", 5),
        lambda client: client.put("a", None),
        lambda client: client.put("a", "\ud800"),
        lambda client: client.put("a", "1", lease=object()),
        lambda client: client.get(5),
        lambda client: client.lock(None),
        lambda client: client.txn(success=[("a", "1")]),
        lambda client: client.txn([tiercast.Compare("a", "value", "=", 5)]),
        lambda client: client.txn([tiercast.Compare("a", "version", "=", "5")]),
        lambda client: client.txn([tiercast.Compare("a", "versions", "=", 5)]),
        lambda client: client.txn([tiercast.Compare("a", "version", "==", 5)]),
    ],
)
def test_an_argument_of_the_wrong_type_is_rejected_before_any_request(call):
    api = Api({})
    with pytest.raises(tiercast.UsageError):
        call(client_of(api))
    assert not api.asks


APPLIED = base.Applied(names.Version(1, 8), "digest", "", unchanged=False, staged=True)


def plan_with(**step):
    steps = [{"text": "move", "plan": None, **step}]
    return {
        "verdict": "refused",
        "base": [1, 7],
        "base_digest": "",
        "digest": "",
        "text": "",
        "plan": None,
        "steps": steps,
    }


def test_apply_starts_a_migration_only_if_it_is_safe_or_requested(tmp_path):
    (path := tmp_path / "system.yaml").write_text("{}")
    api = Api(problem("refused"), plan_with(), APPLIED)
    assert client_of(api).apply(path) == APPLIED
    request = msgspec.json.decode(api.asks[-1].body)
    assert (request["steps"], request["if_revision"]) == (-1, 7)
    for risk in ({"waits_for": ["n1"]}, {"final": "the old store is deleted"}):
        api = Api(problem("refused"), plan_with(**risk), APPLIED)
        with pytest.raises(tiercast.RefusedError):
            client_of(api).apply(path)
        assert client_of(api).apply(path, steps=1) == APPLIED


def test_apply_sends_the_confirmed_number_of_removals(tmp_path):
    (path := tmp_path / "system.yaml").write_text("{}")
    api = Api(APPLIED, APPLIED)
    client_of(api).apply(path)
    client_of(api).apply(path, allow_removals=0)
    assert [msgspec.json.decode(ask.body).get("allow_removals") for ask in api.asks] == [None, 0]


def stages_view(state, **fields):
    return {
        "version": [1, 8], "digest": "", "base": [1, 7], "state": state, "stage": 1, "stages": [],
        "reason": "n1 failed",
        "author": "", "message": "", "started": 0, "stage_s": 0, "keep": 1, "index": 1, **fields,
    }  # fmt: skip


def test_an_application_is_sent_with_the_change_and_must_not_be_empty(tmp_path):
    (path := tmp_path / "signs.yaml").write_text("{}")
    api = Api(problem("refused"), plan_with(), APPLIED)
    client_of(api).apply(path, application="signs")
    assert [msgspec.json.decode(ask.body)["application"] for ask in api.asks] == ["signs"] * 3
    with pytest.raises(errors.UsageError):
        client_of(api).apply(path, application="")


def test_wait_returns_the_worst_outcome_of_several_releases():
    plain = msgspec.structs.replace(APPLIED, staged=False, rollout="r", applications=("signs",))
    parts = (plain, msgspec.structs.replace(APPLIED, applications=("shop",)))
    rollout = base.RolloutView("r", APPLIED.version, "", "converged", 1, 1, 1, 0.0, None, 1, 1, (), (), 1)
    api, system = Api(rollout, stages_view("stopped")), contexts.Context("https://c1:8443", "", "")
    outcome = rollouts.wait(msgspec.structs.replace(plain, parts=parts), 60, system, lambda _: api, print)
    assert outcome.state == "stopped"
    assert api.asks[-1].path.endswith("/stages?revision=8")


def test_wait_follows_the_stages_and_then_the_servers():
    def outcome_of(*script):
        api = Api(*script)
        return rollouts.wait(APPLIED, 60, contexts.Context("https://c1:8443", "", ""), lambda _: api, print)

    rollout = base.RolloutView("r", APPLIED.version, "", "reached", 1, 1, 2, 0.0, None, 1, 1, (), (), 1)
    outcome = outcome_of(errors.UnreachableError("down"), stages_view("done", rollout="r"), rollout)
    assert (outcome.succeeded, outcome.rollout) == (True, rollout)
    outcome = outcome_of(stages_view("stopped"))
    assert (outcome.succeeded, outcome.state, outcome.reason) == (False, "stopped", "n1 failed")


def test_importing_the_client_loads_no_heavy_library():
    code = (
        "import sys, tiercast, tiercast.rollouts; print(*{'asyncio', 'anyio', 'aiohttp', 'click', 'cryptography', "
        "'yaml', 'tiercast_cli.console'} & set(sys.modules))"
    )
    assert subprocess.check_output([sys.executable, "-c", code], text=True).strip() == ""


@pytest.mark.parametrize(
    "value", [b"x" * (2 * 1024 * 1024), "é" * (1024 * 1024)], ids=["bytes", "text counted as UTF-8"]
)
def test_an_oversized_put_names_the_value_and_sends_nothing(value):
    api = Api({"revision": 7})
    with pytest.raises(errors.TooLargeError, match=r"^the value is too large: 2097152 bytes \(limit 1572864\)$"):
        client_of(api).put("a", value)
    assert not api.asks


def test_a_put_of_the_largest_value_is_sent():
    assert client_of(Api({"revision": 7})).put("a", b"x" * 1572864) == 7
