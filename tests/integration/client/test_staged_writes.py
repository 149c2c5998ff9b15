"""The writes of Python clients go in stages if a program uses their keys. Stages take no time here."""

import asyncio
import concurrent.futures
import dataclasses
import itertools
import threading
import time
import types

import msgspec
import pytest

import tiercast.aio
from coordinator.keys import followers
from coordinator.mic import dispatch
from tests.support import conditions, direct_world
from tiercast import operations, transport
from tiercast.api import base, kv, readers, staged_changes
from tiercast.common import key_types
from tiercast.connection import key_requests
from tiercast.settings import callbacks, live, own_writes

pytestmark = pytest.mark.integration
V = base.Verb
FOLDERS = (f"shop{number}/" for number in itertools.count())
PATHS = pytest.mark.parametrize("path", ["direct", "https"])


@dataclasses.dataclass
class Shop:
    mode: str
    tills: int = 1
    banner: str = ""

    def __post_init__(self):
        if self.mode == "wrong":
            raise ValueError("unknown mode")


@pytest.fixture(scope="module")
def system(tmp_path_factory):
    folder = tmp_path_factory.mktemp("writes")
    with pytest.MonkeyPatch.context() as patch, direct_world.running(folder, built_in=True) as running:
        patch.setattr("tiercast_core.propagation.keys.turns.ASK_S", 0.1)
        patch.setattr("coordinator.keys.guarded.SCHEMA_COST", 0)
        patch.setattr("coordinator.settings.staged.controller.POLL_S", 0.1)
        patch.setattr(staged_changes, "STAGE_S", 0.0)
        patch.setattr(own_writes, "ATTEND_S", 0.1)
        patch.setattr(live, "POLL_S", 0.1)
        running.mic.ctx.kv.pace = type(running.mic.ctx.kv.pace)(10**6, 0.001)
        yield running


class Folder:
    def __init__(self, system, *, has_record=True, has_types=True):
        self.system, self.prefix, self.client = system, next(FOLDERS), system.client()
        markers = key_types.to_markers(self.prefix, {"mode": "s", "tills": "n"}) * has_types
        values = {self.key("mode"): "old", self.key("tills"): "2"} | dict.fromkeys(markers, "")
        revision = system.request(V.KV_GET, kv.Range(key=self.prefix))["revision"]
        request = staged_changes.NewChange(
            folder=kv.FolderGuard(prefix=self.prefix, revision=revision, count=0),
            writes=tuple(staged_changes.Write(key=key, value=value) for key, value in values.items()),
            keeps_history=has_record,
        )
        written = system.request(V.KV_STAGE, request)["done"]["revision"]
        conditions.until(lambda: system.mic.ctx.kv.usage.revision >= written, "the coordinator has counted the keys")

    def key(self, name):
        return self.prefix + name

    def get(self, name):
        return (item := self.client.get(self.key(name))) and item.text

    def follow(self, **options):
        settings = self.system.client().settings(self.prefix, Shop, **options)
        self.await_reader()
        return settings

    def await_reader(self):
        request = readers.ListReaders(prefix=self.prefix)
        conditions.until(lambda: self.system.request(V.KV_READERS, request)["current"], "the program reports")

    @property
    def change(self):
        stored = self.system.mic.ctx.kv.owned.staged.get(f"/kv/{self.prefix}".encode())
        return stored and stored.change

    def hold_trial(self):
        """Give the folder a stage time, which never passes because the coordinator's clock stands still."""
        revision = self.system.request(V.KV_GET, kv.Range(key=self.prefix))["revision"]
        guard = kv.FolderGuard(prefix=self.prefix, revision=revision, count=0, lenient=True)
        self.system.request(V.KV_STAGE, staged_changes.NewChange(folder=guard, save_stages=True, stage_s=1.0))

    def await_trial(self):
        conditions.until(lambda: self.change and self.change.is_written, "the change is on trial")


@pytest.fixture
def folder(system):
    return Folder(system)


@pytest.fixture
def pool():
    threads = concurrent.futures.ThreadPoolExecutor()
    yield threads
    threads.shutdown(wait=False)


@PATHS
@pytest.mark.parametrize("has_record", [True, False])
def test_a_put_returns_when_it_has_passed_and_raises_if_it_goes_back(system, path, has_record):
    folder, client = Folder(system, has_record=has_record), system.client(path=path)
    with folder.follow() as settings:
        revision = client.put(folder.key("mode"), "new")
        assert (folder.change.state, settings.current.mode) == (staged_changes.PASSED, "new")
        assert revision == client.get(folder.key("mode")).mod_revision
        with pytest.raises(tiercast.ChangeFailedError, match="unknown mode") as raised:
            client.put(folder.key("mode"), "wrong")
        assert (raised.value.state, folder.get("mode")) == (staged_changes.WENT_BACK, "new")


@pytest.mark.parametrize("prefix", [False, True])
def test_the_deletion_of_a_key_that_a_program_needs_goes_back(folder, prefix):
    with folder.follow():
        with pytest.raises(tiercast.ChangeFailedError):
            folder.client.delete(folder.prefix if prefix else folder.key("mode"), prefix=prefix)
        assert folder.get("mode") == "old"


def test_several_keys_pass_or_go_back_together_with_asyncio(folder):
    client = tiercast.aio.Client(folder.client)
    with folder.follow() as settings:
        with pytest.raises(tiercast.ChangeFailedError):
            asyncio.run(client.update({folder.key("mode"): "wrong", folder.key("tills"): None}))
        assert (folder.get("mode"), folder.get("tills")) == ("old", "2")
        folder.await_reader()
        asyncio.run(client.update({folder.key("mode"): b"new", folder.key("tills"): None}))
        assert settings.current == Shop("new")


@pytest.mark.parametrize("values", [{}, [("a", "b")], {"a": 1}])
def test_an_update_needs_keys_and_texts(folder, values):
    with pytest.raises(tiercast.UsageError):
        folder.client.update(values)


def test_urgent_writes_leased_keys_and_transactions_are_never_staged(folder):
    client, key = folder.client, folder.key("mode")
    with folder.follow(), client.lease() as lease:
        client.put(key, "urgent", urgent=True)
        client.update({key: "together"}, urgent=True)
        client.txn(success=[tiercast.Put(key, "transaction")])
        client.put(folder.key("banner"), "leased", lease=lease.id)
        client.put(folder.key("banner"), "expiring", ttl=60)
        client.delete(key, urgent=True)
        assert (folder.change, folder.get("mode")) == (None, None)


def test_a_folder_that_has_never_been_applied_is_written_at_once(system):
    folder = Folder(system, has_record=False, has_types=False)
    with folder.follow():
        folder.client.put(folder.key("mode"), "wrong")
        assert (folder.change, folder.get("mode")) == (None, "wrong")


def test_a_key_that_no_program_uses_takes_one_request_until_a_program_uses_it(folder, system):
    def count_requests():
        return system.count(V.KV_PUT) + system.count(V.KV_DELETE), system.https_verbs.count(V.KV_STAGE)

    direct, submitted = count_requests()
    folder.client.put(folder.key("mode"), "unread")
    with folder.follow():
        folder.client.put(folder.key("visits"), "1")
        folder.client.delete(folder.key("visits"))
        assert count_requests() == (direct + 3, submitted)
        with pytest.raises(tiercast.ChangeFailedError):
            folder.client.put(folder.key("mode"), "wrong")


@PATHS
def test_a_value_that_does_not_fit_its_type_is_an_error_even_without_a_program(folder, path):
    client = folder.system.client(path=path)
    for urgent in (False, True):
        with pytest.raises(tiercast.UsageError, match="tills"):
            client.put(folder.key("tills"), "many", urgent=urgent)
    assert folder.get("tills") == "2"


def test_a_waiting_put_outlasts_its_polls_and_holds_up_no_other_call(folder, pool, monkeypatch):
    monkeypatch.setattr(key_requests, "POLL_S", 0.1)
    client, verbs = folder.system.client(retry=0), folder.system.https_verbs
    folder.hold_trial()
    with folder.follow():
        reads, put = verbs.count(V.KV_STAGED), pool.submit(client.put, folder.key("mode"), "new")
        folder.await_trial()
        conditions.until(lambda: verbs.count(V.KV_STAGED) > reads + 3, "several polls have ended")
        client.put(folder.key("visits"), "1")
        assert (client.get(folder.key("visits")).text, put.done()) == ("1", False)
        client.put(folder.key("mode"), "fixed", urgent=True)
        with pytest.raises(tiercast.ConflictError):
            put.result(direct_world.WITHIN_S)


def test_a_put_outlasts_an_outage_of_the_coordinator(folder, pool, monkeypatch):
    async def fail(*_):
        failures.append(1)
        raise tiercast.NoCoordinatorError("failover")

    failures = []
    with folder.follow():
        with monkeypatch.context() as patch:
            patch.setitem(dispatch.VERBS, V.KV_STAGED, fail)
            put = pool.submit(folder.system.client(retry=0).put, folder.key("mode"), "new")
            conditions.until(lambda: len(failures) > 1, "the client asks again")
        assert put.result(direct_world.WITHIN_S) == folder.change.revision


def test_a_new_coordinator_writes_no_key_of_a_followed_folder_before_the_programs_have_reported(folder, monkeypatch):
    with folder.follow():
        reports = folder.system.mic.ctx.component(followers.Reports)
        conditions.until(lambda: f"/kv/{folder.prefix}" in (reports.remembered or ()), "the folder is remembered")
    monkeypatch.setattr(followers, "collecting_s", lambda _ctx: 10.0)
    put = kv.Put(key=folder.key("mode"), value="new", unless_used=True)
    assert not folder.system.request(V.KV_PUT, put)["succeeded"]
    assert folder.get("mode") == "old"


def test_a_put_that_was_written_before_a_program_started_is_not_staged_when_it_is_repeated(folder, monkeypatch):
    async def lose_first_response(api, send):
        await send(True)
        stack.append(folder.follow())
        return await original(api, send)

    original, stack = operations._write_unless_used, []
    monkeypatch.setattr(operations, "_write_unless_used", lose_first_response)
    revision = folder.client.put(folder.key("mode"), "new")
    stack[0].close()
    item = folder.client.get(folder.key("mode"))
    assert (item.version, item.mod_revision, folder.change) == (2, revision, None)


@pytest.mark.parametrize("kind", ["blocking", "asyncio"])
def test_a_put_from_on_change_does_not_wait_for_its_own_callback(folder, pool, monkeypatch, kind):
    def derive(shop):
        return client.put(folder.key("banner"), "derived") if not shop.banner else None

    async def derive_later(shop):
        if not shop.banner:
            await derive(shop)

    async def serve():
        with await client.settings(folder.prefix, Shop, on_change=derive_later):
            await asyncio.to_thread(change)

    def change():
        folder.await_reader()
        folder.client.put(folder.key("mode"), "new")
        conditions.until(lambda: folder.change.state == staged_changes.PASSED and folder.change.earlier, "both pass")

    monkeypatch.setattr(callbacks, "PATIENCE_S", 0.05)
    monkeypatch.setattr(own_writes, "PATIENCE_S", 3600.0)
    client = folder.system.client()
    if kind == "asyncio":
        client = tiercast.aio.Client(client)
        pool.submit(asyncio.run, serve()).result(3 * direct_world.WITHIN_S)
    else:
        with folder.follow(on_change=derive):
            pool.submit(change).result(3 * direct_world.WITHIN_S)
    assert (folder.get("mode"), folder.get("banner")) == ("new", "derived")


def test_a_put_does_not_wait_for_a_callback_that_needs_the_writers_lock(folder, pool, monkeypatch):
    def use(_shop):
        with lock:
            pass

    lock = threading.Lock()
    monkeypatch.setattr(callbacks, "PATIENCE_S", 0.05)
    monkeypatch.setattr(own_writes, "PATIENCE_S", 0.05)
    with folder.follow(on_change=use), lock:
        assert pool.submit(folder.client.put, folder.key("mode"), "new").result(direct_world.WITHIN_S)


def test_a_process_without_a_background_thread_takes_its_own_change(folder, pool, monkeypatch):
    start = live.threads.start_optional
    monkeypatch.setattr(
        live.threads, "start_optional", lambda name, *a, **b: name != "settings" and start(name, *a, **b)
    )
    with folder.follow() as settings:
        assert not settings._process.get().has_thread
        assert pool.submit(folder.client.put, folder.key("mode"), "new").result(direct_world.WITHIN_S)
        assert folder.change.state == staged_changes.PASSED


@PATHS
def test_a_coordinator_of_the_previous_release_writes_at_once(folder, monkeypatch, path):
    class Earlier(msgspec.Struct, forbid_unknown_fields=True):
        key: str
        encoding: str
        request: str
        value: str = ""
        lease: int = 0
        prefix: bool = False

    def restrict(handle):
        async def respond(ctx, caller, body):
            try:
                dispatch.decode(body, Earlier)
            except tiercast.UsageError as error:
                raise (error if path == "direct" else tiercast.TiercastError(error.message)) from None
            return await handle(ctx, caller, body)

        return respond

    for verb in (V.KV_PUT, V.KV_DELETE):
        monkeypatch.setitem(dispatch.VERBS, verb, restrict(dispatch.VERBS[verb]))
    with folder.follow():
        folder.system.client(path=path).put(folder.key("mode"), "wrong")
        folder.system.client(path=path).delete(folder.key("tills"))
        assert (folder.get("mode"), folder.get("tills"), folder.change) == ("wrong", None, None)


def lose_first_attempt(monkeypatch, reject, *, arrives=True):
    """Lose the response to the next write, and fail later attempts with the error that `reject` returns, if any."""

    async def attempt(api, request, to_ask, *others):
        if not (ask := to_ask()).path.endswith(("/kv/put", "/kv/delete", "/kv/staged")):
            return await original(api, request, to_ask, *others)
        attempts.append(ask)
        if len(attempts) == 1:
            if arrives:
                await original(api, request, to_ask, *others)
            raise tiercast.UnknownOutcomeError("the coordinator has stopped")
        if error := reject(ask):
            raise error
        return await original(api, request, to_ask, *others)

    original, attempts = transport.Transport._attempt_either_path, []
    monkeypatch.setattr(transport.Transport, "_attempt_either_path", attempt)
    return attempts


def reject_condition(ask):
    return b"unless_used" in ask.body and tiercast.UsageError("Object contains unknown field `unless_used`")


@PATHS
@pytest.mark.parametrize("arrives", [True, False])
def test_a_put_is_made_once_if_the_coordinator_goes_back_before_it_responds(folder, monkeypatch, path, arrives):
    client = folder.system.client(path=path)
    lose_first_attempt(monkeypatch, reject_condition, arrives=arrives)
    revision = client.put(folder.key("mode"), "new")
    item = client.get(folder.key("mode"))
    assert (item.text, item.version, item.mod_revision) == ("new", 2, revision)


@PATHS
def test_a_deletion_is_made_once_if_the_coordinator_goes_back_before_it_responds(folder, monkeypatch, path):
    def write_and_reject(ask):
        if error := reject_condition(ask):
            folder.system.request(V.KV_PUT, kv.Put(key=folder.key("mode"), value="later"))
        return error

    client = folder.system.client(path=path)
    lose_first_attempt(monkeypatch, write_and_reject)
    revision = client.delete(folder.key("mode"))
    item = client.get(folder.key("mode"))
    assert (item.text, item.version) == ("later", 1)
    assert revision < item.mod_revision


def test_the_outcome_stays_unknown_if_the_put_without_the_condition_is_rejected(folder, monkeypatch):
    attempts = lose_first_attempt(monkeypatch, lambda ask: reject_condition(ask) or tiercast.NotAllowedError("no"))
    with pytest.raises(tiercast.UnknownOutcomeError):
        folder.client.put(folder.key("mode"), "new")
    assert (len(attempts), folder.get("mode")) == (3, "new")


def test_the_outcome_stays_unknown_if_a_declined_put_cannot_be_submitted_as_a_change(folder, monkeypatch):
    attempts = lose_first_attempt(monkeypatch, lambda ask: "/staged" in ask.path and tiercast.NotAllowedError("no"))
    with folder.follow(), pytest.raises(tiercast.UnknownOutcomeError):
        folder.client.put(folder.key("mode"), "new")
    assert attempts[-1].path.endswith("/staged")


def test_a_put_without_the_condition_is_not_repeated_once_the_record_may_have_expired(folder, monkeypatch):
    def reject(ask):
        if error := reject_condition(ask):
            monkeypatch.setattr(transport, "time", types.SimpleNamespace(monotonic=later))
        return error or tiercast.NoCoordinatorError("failover")

    def later():
        return time.monotonic() + transport.REPEATABLE_S

    attempts = lose_first_attempt(monkeypatch, reject)
    with pytest.raises(tiercast.UnknownOutcomeError):
        folder.client.put(folder.key("mode"), "new")
    assert len(attempts) == 3
