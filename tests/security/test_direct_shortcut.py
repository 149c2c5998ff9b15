"""The puts and gets that skip the ordinary handler have its rights, limits and results."""

import itertools

import anyio
import msgspec
import pytest

from coordinator.api.direct import leader
from coordinator.state import keys
from coordinator.store import commands
from tests.support import builders, conditions, direct_world, people_world
from tiercast import errors
from tiercast.api import base, frames, kv, people
from tiercast.common import limits
from tiercast_core.document import model
from tiercast_core.support import rate_limit

pytestmark = pytest.mark.integration
V = base.Verb


@pytest.fixture
def system(tmp_path, monkeypatch):
    """A coordinator on the built-in store. `handled` lists the requests that have reached the ordinary handler."""
    handled, respond = [], leader.Leader.respond

    def record(self, verb, call):
        handled.append(verb)
        return respond(self, verb, call)

    monkeypatch.setattr(leader.Leader, "respond", record)
    with direct_world.running(tmp_path, built_in=True) as running:
        running.mic.ctx.kv._turn = anyio.Lock()  # so that no controller's write makes the shortcut decline
        running.handled = handled
        yield running


class Writer:
    """A client's session on a connection of plain frames."""

    _sessions = itertools.count()

    def __init__(self, system, token=""):
        self.peer, self.number = system.peer(token), 0
        self._session = f"session:{next(self._sessions):032x}"

    def frame(self, key, value=b"v", lease=0, frame_number=1):
        self.number += 1
        body = frames.PutBody(key.encode(), value, lease, self.request_id, "base64")
        return frames.Request(frame_number, V.KV_PUT, msgspec.json.encode(body))

    @property
    def request_id(self):
        return f"{self._session}:{self.number}"

    def put(self, key, value=b"v", lease=0):
        self.peer.send(self.frame(key, value, lease))
        return self.peer.receive()

    def get(self, key):
        self.peer.send(frames.Request(1, V.KV_GET, msgspec.json.encode(frames.GetBody(key))))
        return self.peer.receive()


def started(system, token="", key="app/first"):
    """Return a writer whose session the coordinator knows, so that its next put takes the shortcut."""
    writer = Writer(system, token)
    writer.put(key)
    system.handled.clear()
    return writer


def over_https(system, verb, body, token=""):
    token = token or system.world.token.text
    return system.portal.call(lambda: system.world.ask(system.mic, verb, body, token=token))


def stored(system, key):
    return system.portal.call(system.world.store.get, keys.KV + key.encode())


@pytest.mark.parametrize("value", [b"", b"text", b"\xff\x00"])
def test_the_shortcut_gives_the_results_of_the_ordinary_handler(system, value):
    writer = started(system)
    lease = system.request(V.KV_GRANT, kv.Grant(ttl_s=60))["lease"]
    done = msgspec.json.decode(writer.put("app/x", value, lease).body)
    names = ("app/x", "/kv/app/x", "app/", "none")
    # Each response has the store's revision, so no controller may write between the reads.
    with system.portal.wrap_async_context_manager(system.mic.ctx.leadership._turn):
        found = {key: msgspec.json.decode(writer.get(key).body) for key in names}
        assert system.handled == []
        assert found == {key: system.request(V.KV_GET, kv.Range(key=key)) for key in names}
    assert (stored(system, "app/x").value, stored(system, "app/x").lease) == (value, lease)
    ordinary = system.request(V.KV_PUT, kv.Put(key="y"))
    assert ordinary.pop("is_followed") is False  # only commands need the field, and they do not take the shortcut
    assert done == ordinary | {"revision": stored(system, "app/x").mod_revision}


@pytest.mark.parametrize(
    ("role", "domain", "scopes", "site"),
    [
        ("viewer", "", (), ""),
        ("operator", "", (), ""),
        ("administrator", people_world.BRANCH, (), ""),
        ("operator", "", ("kv:/kv/app/:rw",), ""),
        ("operator", "", ("kv:/kv/app/:r",), ""),
        ("operator", "", ("cfg",), ""),
        ("operator", "", (), "north"),
    ],
)
def test_the_shortcut_needs_the_same_rights_as_https(system, role, domain, scopes, site):
    token = system.new_token("eve", role, domain, site, scopes=scopes)
    own_key = f"@{domain}/x" if domain else "app/x"
    for key in (
        "app/x",
        "other/x",
        f"@{people_world.BRANCH}/x",
        "/config/target",
        "/private/x",
        "",
        "k" * 1024,
    ):
        writer = started(system, token, own_key)
        assert writer.put(key).code == over_https(system, V.KV_PUT, kv.Put(key=key), token)[0], key
        assert writer.get(key).code == over_https(system, V.KV_GET, kv.Range(key=key), token)[0], key


def revoke(system, token):
    system.request(V.TOKEN_REVOKE, people.RevokeToken(token.split("_")[1]))


def expire(system, _token):
    system.world.clock.ahead += 7200


@pytest.mark.parametrize("end", [revoke, expire])
def test_the_next_request_after_the_end_of_a_token_is_refused(system, end):
    token = system.new_token("eve", ttl_s=3600)
    writer = started(system, token)
    assert (writer.put("app/x").code, writer.get("app/x").code, system.handled) == ("", "", [])
    end(system, token)
    assert (writer.put("app/x", b"late").code, writer.get("app/x").code) == ("unauthenticated",) * 2
    assert stored(system, "app/x").value == b"v"


def test_a_coordinator_whose_term_has_ended_neither_writes_nor_reads(system, monkeypatch):
    writer = started(system)
    monkeypatch.setattr(system.mic.ctx, "step_down", lambda _reason: None)  # it has not noticed yet
    term = commands.put(keys.TERM, b"another")
    system.portal.call(system.world.store.commit, commands.Txn(success=(term,)))
    assert (writer.put("app/x").code, writer.get("app/first").code) == ("no_coordinator",) * 2
    assert stored(system, "app/x") is None


def test_a_put_that_is_repeated_on_either_path_has_one_effect(system):
    writer = started(system)
    frame = writer.frame("app/x")
    writer.peer.send(frame, msgspec.structs.replace(frame, number=2))
    revisions = {msgspec.json.decode(writer.peer.receive().body)["revision"] for _ in range(2)}
    assert system.handled == [V.KV_PUT]
    again = system.request(V.KV_PUT, kv.Put(key="app/x", value="v", request=writer.request_id))
    assert (again["repeated"], {again["revision"]}, stored(system, "app/x").version) == (True, revisions, 1)
    different = kv.Put(key="app/x", value="other", request=writer.request_id)
    assert over_https(system, V.KV_PUT, different)[0] == "reused_key"


def test_a_put_whose_outcome_the_store_does_not_report_has_one_effect(system, monkeypatch):
    writer, submit = started(system), system.world.store.submit
    monkeypatch.setattr(system.world.store, "submit", lambda txn, finish: submit(txn, lambda _result: finish(None)))
    assert msgspec.json.decode(writer.put("app/x").body)["revision"] == stored(system, "app/x").mod_revision
    assert (system.handled, stored(system, "app/x").version) == ([V.KV_PUT], 1)


def test_a_session_keeps_one_record(system):
    writer = started(system)
    for number in range(20):
        assert writer.put(f"app/{number}").code == ""
    records = system.portal.call(system.world.store.scan, keys.kv_request("")).items
    counted = system.mic.ctx.kv.records.by_account(system.world.clock.monotonic())
    assert (system.handled, len(records), counted.total()) == ([], 1, 1)


def test_a_burst_of_puts_stays_within_the_quota(system, monkeypatch):
    writers = [started(system) for _ in range(8)]
    monkeypatch.setattr(limits, "KV_QUOTA_BYTES", 3500)
    first = writers[0].peer
    first.send(*(one.frame(f"app/{n}", bytes(1000), frame_number=n) for n, one in enumerate(writers, 1)))
    assert sorted(first.receive().code for _ in writers) == [""] * 3 + ["no_space"] * 5


def test_a_put_cannot_use_a_lease_that_no_user_has_created(system):
    writer, lease = started(system), system.portal.call(system.world.store.grant, 60.0)
    assert writer.put("app/x", lease=lease).code == "not_found"


def test_a_put_cannot_use_a_lease_that_is_ending(system):
    writer, lease = started(system), system.request(V.KV_GRANT, kv.Grant(ttl_s=60))["lease"]
    system.mic.ctx.kv.leases._ending.add(lease)
    assert writer.put("app/x", lease=lease).code == "not_found"


def test_a_put_cannot_write_the_keys_of_a_server(system):
    document = msgspec.structs.replace(
        builders.document(), schema="tiercast/2", keys=model.Keys(report=("seen/{server}/",))
    )
    assert system.portal.call(system.world.apply, system.mic, document)[0] == ""
    assert started(system).put("seen/c1/x").code == "not_allowed"


def test_the_history_has_the_account_of_every_put(system):
    document = msgspec.structs.replace(builders.document(), schema="tiercast/2", keys=model.Keys(history=("@",)))
    assert system.portal.call(system.world.apply, system.mic, document)[0] == ""
    key, token = f"@{people_world.BRANCH}/x", system.new_token("eve", domain=people_world.BRANCH)
    writers = [started(system, key=key), started(system, token, key)]
    assert ([writer.put(key).code for writer in writers], system.handled) == (["", ""], [])
    accounts = [entry["account"] for entry in system.request(V.KV_HISTORY, kv.ReadHistory(key=key))["entries"]]
    assert accounts == [f"eve@{people_world.BRANCH}", "admin"] * 2


def test_the_rate_limit_of_a_token_applies(system):
    writer = started(system, system.new_token("eve"))
    system.mic.ctx.kv.rates, system.mic.ctx.kv.pace = rate_limit.Buckets(), rate_limit.RateLimit(2, 1000.0)
    assert [writer.put("x").code, writer.get("x").code, writer.put("x").code, writer.get("x").code] == [
        "",
        "",
        "busy",
        "busy",
    ]


@pytest.mark.parametrize("reason", ["new session", "no rights", "not the Raft leader"])
def test_a_request_that_the_shortcut_declines_counts_once_against_the_rate_limit(system, monkeypatch, reason):
    token = system.new_token("eve", scopes=("kv:/kv/app/:rw",))
    writer = Writer(system, token) if reason == "new session" else started(system, token)
    if reason == "not the Raft leader":
        reject = errors.NoQuorumError("not the leader")
        monkeypatch.setattr(system.world.store._member, "submit", lambda submission: submission.reject(reject))
    system.mic.ctx.kv.rates, system.mic.ctx.kv.pace = rate_limit.Buckets(), rate_limit.RateLimit(2, 1000.0)
    key, code = ("other/x", "not_allowed") if reason == "no rights" else ("app/x", "")
    assert [writer.put(key).code, writer.get(key).code, writer.get(key).code] == [code, code, "busy"]


def test_a_put_waits_for_an_exclusive_write(system):
    writer = started(system)
    with system.portal.wrap_async_context_manager(system.mic.ctx.kv.exclusive()):
        writer.peer.send(writer.frame("app/x"))
        conditions.until(lambda: system.handled, "the ordinary handler", within_s=direct_world.WITHIN_S)
        assert stored(system, "app/x") is None
    assert writer.peer.receive().code == ""
