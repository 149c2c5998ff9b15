"""The Python client's behaviour during failures, with a scripted API."""

import subprocess
import sys

import msgspec
import pytest

import tiercast
from coordinator import errors
from coordinator.cli.http import api_client
from tiercast import transport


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


def test_a_write_is_repeated_with_the_same_idempotency_key():
    api = Api(errors.UnknownOutcomeError("lost"), problem("no_coordinator"), {"revision": 7})
    assert client_of(api).put("a", "1") == 7
    assert len({ask.headers["Idempotency-Key"] for ask in api.asks}) == 1


def test_an_unknown_outcome_is_not_reported_as_a_plain_failure():
    with pytest.raises(tiercast.UnknownOutcomeError):
        client_of(Api(errors.UnknownOutcomeError("lost"), errors.UnreachableError("down")), 0.05).put(
            "a", "1"
        )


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


def test_importing_the_client_loads_no_heavy_library():
    code = "import sys, tiercast; print(*{'asyncio', 'anyio', 'aiohttp', 'click', 'cryptography', 'yaml'} & set(sys.modules))"
    assert subprocess.check_output([sys.executable, "-c", code], text=True).strip() == ""
