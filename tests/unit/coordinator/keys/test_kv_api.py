"""The coordinator's key-value API for users: responses, ownership of keys, quotas and idempotency."""

import base64
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import anyio
import msgspec
import pytest

from coordinator.auth import accounts, scopes
from coordinator.keyspace import key_access
from coordinator.mic import service
from coordinator.state import keys
from coordinator.store import commands
from tests.support import mic_world
from tiercast import errors
from tiercast.api import base, kv
from tiercast.common import limits

pytestmark = pytest.mark.anyio

V = base.Verb
K = kv


@asynccontextmanager
async def served() -> AsyncIterator[tuple[mic_world.World, service.Mic]]:
    world = mic_world.World()
    async with world.running() as (opened, _tree):
        yield world, opened


async def good(world: mic_world.World, at: service.Mic, verb: base.Verb, request: msgspec.Struct) -> Any:
    code, answer = await world.ask(at, verb, request)
    assert code == "", answer
    return answer


async def refused(world: mic_world.World, at: service.Mic, verb: base.Verb, request: msgspec.Struct) -> str:
    code, answer = await world.ask(at, verb, request)
    assert code, answer
    assert code == answer["code"]
    return str(code)


def put(key: str, value: str = "", **rest: Any) -> K.Put:
    return K.Put(key=key, value=value, **rest)


async def test_acks_are_read_and_watched_as_keys_without_a_commit():
    world = mic_world.World()
    async with world.running() as (at, tree):
        tree.connect(mic_world.FIRST)
        before = await good(world, at, V.KV_GET, K.Range(key="/acks/", prefix=True))
        (item,) = before["items"]
        assert msgspec.json.decode(item["value"])["level"] == "none"
        commits = (await at.ctx.store.status()).revision
        tree.ack(mic_world.FIRST)
        watched = await good(world, at, V.KV_WATCH, K.Watch(key=item["key"], revision=before["revision"] + 1, wait_s=5))
        ack = msgspec.json.decode(watched["events"][-1]["item"]["value"])
        assert item["key"] == f"/acks/{ack['site']}/{ack['server']}"
        assert (ack["sync"], ack["level"], ack["revision"], ack["connected"]) == (
            "converged",
            "ready",
            1,
            True,
        )
        assert (await at.ctx.store.status()).revision - commits <= 1, "at most the periodic record of the rollout"
        assert (await good(world, at, V.KV_WATCH, K.Watch(key=item["key"], revision=1)))["reset"]


async def test_a_key_is_read_with_its_revisions_by_its_short_and_its_full_name() -> None:
    async with served() as (world, at):
        first = await good(world, at, V.KV_PUT, put("app/leader", "n1"))
        second = await good(world, at, V.KV_PUT, put("/kv/app/leader", "n2"))
        assert second["revision"] == first["revision"] + 1
        for name in ("app/leader", "/kv/app/leader"):
            found = await good(world, at, V.KV_GET, K.Range(key=name))
            assert found["items"] == [
                {
                    "key": "/kv/app/leader",
                    "value": "n2",
                    "encoding": "",
                    "create_revision": first["revision"],
                    "mod_revision": second["revision"],
                    "version": 2,
                    "lease": 0,
                }
            ]
        older = await good(world, at, V.KV_GET, K.Range(key="app/leader", revision=first["revision"]))
        assert [one["value"] for one in older["items"]] == ["n1"]


async def test_a_prefix_is_read_by_page_and_an_absent_key_is_no_error() -> None:
    async with served() as (world, at):
        for number in range(5):
            await good(world, at, V.KV_PUT, put(f"p/{number}"))
        found: list[str] = []
        more = True
        while more:
            after = found[-1] if found else ""
            page = await good(world, at, V.KV_GET, K.Range(key="p/", prefix=True, limit=2, after=after))
            found += [one["key"] for one in page["items"]]
            more = page["more"]
        assert found == [f"/kv/p/{number}" for number in range(5)]
        assert (await good(world, at, V.KV_GET, K.Range(key="none")))["items"] == []


async def test_binary_data_is_returned_as_base64() -> None:
    async with served() as (world, at):
        raw = base64.b64encode(b"\xff\x00").decode()
        name = base64.b64encode(b"blob").decode()
        await good(world, at, V.KV_PUT, put(name, raw, encoding="base64"))
        (item,) = (await good(world, at, V.KV_GET, K.Range(key="blob")))["items"]
        assert (item["encoding"], item["value"]) == ("base64", raw)
        assert base64.b64decode(item["key"]) == b"/kv/blob"


async def test_a_transaction_runs_one_branch_and_reports_which() -> None:
    async with served() as (world, at):
        lock = K.Txn(
            compare=(K.Compare(key="lock", target="version", number=0),),
            success=(K.Operation(op="put", key="lock", value="mine"),),
            failure=(K.Operation(op="get", key="lock"), K.Operation(op="put", key="lost", value="1")),
        )
        assert (await good(world, at, V.KV_TXN, lock))["succeeded"]
        other = await good(world, at, V.KV_TXN, lock)
        assert not other["succeeded"]
        assert other["responses"][0]["items"][0]["value"] == "mine"
        assert (await good(world, at, V.KV_GET, K.Range(key="lost")))["items"][0]["value"] == "1"


async def test_a_condition_with_its_operand_in_the_wrong_field_is_refused() -> None:
    async with served() as (world, at):
        await good(world, at, V.KV_PUT, put("n", "2"))
        for wrong in (
            K.Compare(key="n", target="version", value="1"),
            K.Compare(key="n", target="value", number=2),
        ):
            request = K.Txn(compare=(wrong,), failure=(K.Operation(op="put", key="n", value="lost"),))
            assert await refused(world, at, V.KV_TXN, request) == "usage"
        for right in (
            K.Compare(key="n", target="version", number=1),
            K.Compare(key="n", target="value", value="2"),
            K.Compare(key="none", target="version", value="0"),
            K.Compare(key="n", target="value", relation="!="),
        ):
            request = K.Txn(compare=(right,), success=(K.Operation(op="get", key="n"),))
            assert (await good(world, at, V.KV_TXN, request))["succeeded"]


async def test_a_lease_that_is_too_long_is_refused_with_the_bounds() -> None:
    async with served() as (world, at):
        code, answer = await world.ask(at, V.KV_GRANT, K.Grant(ttl_s=31 * 86400))
        assert (code, answer["detail"]) == (
            "usage",
            "invalid lease TTL: 2678400 s (must be between 2 s and 30 days)",
        )


async def test_the_branch_is_chosen_by_the_state_of_the_keys_at_commit_time() -> None:
    """Another client makes the condition true between the read and the write, so the success branch runs after all."""
    async with served() as (world, at):
        checks = 0

        def meddle(txn: commands.Txn) -> None:
            nonlocal checks
            writes = [one.key for one in txn.success if isinstance(one, commands.Put)]
            if keys.KV + b"no" in writes and not checks:
                checks += 1
                world.store._apply(commands.Txn(success=(commands.put(keys.KV + b"flag", b"x"),)))

        world.store.before = meddle
        request = K.Txn(
            compare=(K.Compare(key="flag", target="value", value="x"),),
            success=(K.Operation(op="put", key="yes"),),
            failure=(K.Operation(op="put", key="no"),),
        )
        assert (await good(world, at, V.KV_TXN, request))["succeeded"]
        assert checks == 1
        assert (await good(world, at, V.KV_GET, K.Range(key="no")))["items"] == []


@pytest.mark.parametrize(
    ("operations", "is_known"),
    [
        (("get a/1", "put a/1", "get a/1", "delete a/2", "get a/", "get a"), True),
        (("get a/", "delete a/", "get a/", "delete b"), True),
        (("put a/1", "get a/", "put a/2"), False),
    ],
)
async def test_a_transaction_that_is_sent_again_reports_its_first_results_or_none(operations, is_known) -> None:
    async with served() as (world, at):
        for key in ("a/1", "a/2"):
            await good(world, at, V.KV_PUT, put(key, "old"))
        steps = (
            K.Operation(op=op, key=key, value="new", prefix=key.endswith("/")) for op, key in map(str.split, operations)
        )
        request = K.Txn(compare=(K.Compare(key="a/1"),), failure=tuple(steps), request="once")
        first = await good(world, at, V.KV_TXN, request)
        await good(world, at, V.KV_PUT, put("a/2", "later"))
        again = await good(world, at, V.KV_TXN, request)
        assert again == first | {"repeated": True} | ({} if is_known else {"responses": []})


async def test_a_repeated_request_runs_once_and_a_different_request_with_its_id_is_rejected() -> None:
    async with served() as (world, at):
        request = K.Txn(success=(K.Operation(op="put", key="n", value="1"),), request="once")
        first = await good(world, at, V.KV_TXN, request)
        await good(world, at, V.KV_PUT, put("n", "2"))
        again = await good(world, at, V.KV_TXN, request)
        assert (again["repeated"], again["revision"]) == (True, first["revision"])
        assert (await good(world, at, V.KV_GET, K.Range(key="n")))["items"][0]["value"] == "2"
        other = K.Txn(success=(K.Operation(op="put", key="n", value="3"),), request="once")
        assert await refused(world, at, V.KV_TXN, other) == errors.ReusedKeyError.code


async def test_a_lost_outcome_is_recovered_and_nothing_runs_twice() -> None:
    async with served() as (world, at):
        lost = 0

        def lose(txn: commands.Txn) -> None:
            nonlocal lost
            if any(one.key == keys.KV + b"n" for one in txn.success) and not lost:
                lost += 1
                raise errors.UnknownOutcomeError("lost")

        world.store.after = lose
        await good(world, at, V.KV_PUT, put("n", "1"))
        (item,) = (await good(world, at, V.KV_GET, K.Range(key="n")))["items"]
        assert (lost, item["version"]) == (1, 1)


async def test_a_deposed_mic_writes_no_key_in_either_branch() -> None:
    async with served() as (world, at):
        world.store._apply(commands.Txn(success=(commands.put(keys.TERM, b"another"),)))
        assert await refused(world, at, V.KV_PUT, put("n", "1")) == errors.NoCoordinatorError.code
        request = K.Txn(
            compare=(K.Compare(key="never", target="version", number=9),),
            failure=(K.Operation(op="put", key="m"),),
        )
        assert await refused(world, at, V.KV_TXN, request) == errors.NoCoordinatorError.code
        assert (await world.store.scan(keys.KV)).items == ()


async def test_a_watch_returns_past_changes_and_waits_for_new_ones() -> None:
    async with served() as (world, at):
        first = await good(world, at, V.KV_PUT, put("w/a", "1"))
        await good(world, at, V.KV_DELETE, K.Delete(key="w/", prefix=True))
        request = K.Watch(key="w/", prefix=True, revision=first["revision"])
        response = await good(world, at, V.KV_WATCH, msgspec.structs.replace(request, wait_s=5.0))
        assert [(one["type"], one["item"]["key"]) for one in response["events"]] == [
            ("put", "/kv/w/a"),
            ("delete", "/kv/w/a"),
        ]
        answers: list[Any] = []

        async def wait() -> None:
            later = K.Watch(key="w/b", revision=response["revision"] + 1, wait_s=20.0)
            answers.append(await good(world, at, V.KV_WATCH, later))

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(wait)
            await anyio.lowlevel.checkpoint()
            await good(world, at, V.KV_PUT, put("w/bb", "foreign"))
            await good(world, at, V.KV_PUT, put("w/b", "2"))
        assert [one["item"]["value"] for one in answers[0]["events"]] == ["2"]


async def test_a_watch_from_a_compacted_revision_reports_the_compaction() -> None:
    async with served() as (world, at):
        await good(world, at, V.KV_PUT, put("a"))
        await world.store.compact((await world.store.status()).revision)
        response = await good(world, at, V.KV_WATCH, K.Watch(key="a", revision=1, wait_s=5.0))
        assert response["reset"]


async def test_leased_keys_expire_with_the_lease_and_only_user_leases_can_be_revoked() -> None:
    async with served() as (world, at):
        lease = (await good(world, at, V.KV_GRANT, K.Grant(ttl_s=10.0)))["lease"]
        await good(world, at, V.KV_PUT, put("eph", "1", lease=lease))
        assert [one["lease"] for one in (await good(world, at, V.KV_LEASES, K.Nothing()))["leases"]] == [lease]
        await good(world, at, V.KV_KEEPALIVE, K.LeaseAsked(lease=lease))
        await good(world, at, V.KV_REVOKE, K.LeaseAsked(lease=lease))
        assert (await good(world, at, V.KV_GET, K.Range(key="eph")))["items"] == []
        assert (await good(world, at, V.KV_LEASES, K.Nothing()))["leases"] == []
        head_office = await world.store.get(keys.LEASE)
        assert head_office is not None
        for verb in (V.KV_KEEPALIVE, V.KV_REVOKE):
            assert await refused(world, at, verb, K.LeaseAsked(lease=head_office.lease)) == "not_found"
        assert await refused(world, at, V.KV_PUT, put("x", lease=head_office.lease)) == "not_found"


async def test_a_full_quota_rejects_keys_but_not_configuration_changes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "KV_QUOTA_BYTES", 100)
    async with served() as (world, at):
        await good(world, at, V.KV_PUT, put("a", "x" * 80))
        assert await refused(world, at, V.KV_PUT, put("b", "x" * 80)) == "no_space"
        await good(world, at, V.KV_PUT, put("a", "y" * 80))
        code, _answer = await world.apply(at, mic_world.basic())
        assert code == ""
        await good(world, at, V.KV_DELETE, K.Delete(key="a"))
        await good(world, at, V.KV_PUT, put("b", "x" * 80))
        usage = await good(world, at, V.KV_USAGE, K.Nothing())
        assert (usage["keys"], usage["size_bytes"]) == (1, len("/kv/b") + 80)


async def test_one_token_is_rate_limited_before_it_uses_all_capacity(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "KV_REQUESTS_BURST", 3.0)
    async with served() as (world, at):
        codes = [(await world.ask(at, V.KV_GET, K.Range(key="a")))[0] for _ in range(5)]
        assert codes == ["", "", "", "busy", "busy"]


@pytest.mark.parametrize(
    ("verb", "api_request", "code"),
    [
        (V.KV_PUT, put(""), "usage"),
        (V.KV_PUT, put("k" * limits.STORE_KEY_BYTES), "too_large"),
        (V.KV_PUT, put("k", "v" * (limits.STORE_VALUE_BYTES + 1)), "too_large"),
        (V.KV_PUT, put("k", "@@", encoding="base64"), "usage"),
        (V.KV_PUT, put("/config/target", "mine"), "not_allowed"),
        (V.KV_PUT, put("/private/term"), "not_allowed"),
        (V.KV_DELETE, K.Delete(key="/", prefix=True), "not_allowed"),
        (V.KV_GET, K.Range(key="/", prefix=True), "not_allowed"),
        (V.KV_GET, K.Range(key="/private/term"), "not_allowed"),
        (V.KV_GET, K.Range(key="/domains/", prefix=True), "not_allowed"),
        (V.KV_TXN, K.Txn(), "usage"),
        (V.KV_TXN, K.Txn(success=tuple(K.Operation(op="get", key=f"{n}") for n in range(801))), "too_large"),
        (V.KV_TXN, K.Txn(success=(K.Operation(op="get", key="k", prefix=True),) * 129), "too_large"),
        (V.KV_TXN, K.Txn(compare=(K.Compare(key="k"),) * 401, success=(K.Operation(op="get", key="k"),)), "too_large"),
        (
            V.KV_TXN,
            K.Txn(
                compare=(K.Compare(key="/private/term", target="version", number=1),),
                success=(K.Operation(op="get", key="a"),),
            ),
            "not_allowed",
        ),
        (V.KV_GRANT, K.Grant(ttl_s=0.1), "usage"),
        (V.KV_REVOKE, K.LeaseAsked(lease=-1), "not_found"),
    ],
)
async def test_an_invalid_request_is_rejected_and_changes_nothing(
    verb: base.Verb, api_request: msgspec.Struct, code: str
) -> None:
    async with served() as (world, at):
        before = (await world.store.scan(keys.KV)).items
        assert await refused(world, at, verb, api_request) == code
        assert (await world.store.scan(keys.KV)).items == before


async def test_an_administrator_of_the_master_domain_reads_the_systems_own_keys() -> None:
    async with served() as (world, at):
        found = await good(world, at, V.KV_GET, K.Range(key="/config/", prefix=True, keys_only=True))
        names = [one["key"] if not one["encoding"] else "" for one in found["items"]]
        assert "/config/target" in names


def person(rank: accounts.Rank, domain: str = "acme", *narrowed: str) -> accounts.Person:
    return accounts.Person("p", rank, "t", domain, tuple(map(scopes.parse, narrowed)))


OURS = {b"/kv/app/a", b"/kv/@branch/a", b"/kv/@bran", b"/kv/branch/a"}


@pytest.mark.parametrize(
    ("who", "reads", "writes"),
    [
        (person(accounts.Rank.VIEWER), OURS, set()),
        (
            person(accounts.Rank.OPERATOR),
            OURS,
            OURS,
        ),
        (
            person(accounts.Rank.ADMINISTRATOR),
            {*OURS, b"/config/target"},
            OURS,
        ),
        (person(accounts.Rank.ADMINISTRATOR, "branch"), {b"/kv/@branch/a"}, {b"/kv/@branch/a"}),
        (person(accounts.Rank.ADMINISTRATOR, "acme", "kv:/kv/app/:r"), {b"/kv/app/a"}, set()),
        (person(accounts.Rank.ADMINISTRATOR, "acme", "kv:/kv/app/:rw"), {b"/kv/app/a"}, {b"/kv/app/a"}),
        (person(accounts.Rank.ADMINISTRATOR, "acme", "cfg"), set(), set()),
    ],
)
def test_the_owner_of_a_key_follows_from_its_name(who: accounts.Person, reads: set[bytes], writes: set[bytes]) -> None:
    rights = key_access.Rights(who, "acme")

    def may(check: Any, key: bytes) -> bool:
        try:
            check(key)
        except errors.NotAllowedError:
            return False
        return True

    every = {*OURS, b"/config/target", b"/private/term", b"/domains/tokens/x", b"/"}
    assert {key for key in every if may(rights.check_read, key)} == reads
    assert {key for key in every if may(rights.check_write, key)} == writes


@pytest.mark.parametrize(
    ("who", "key", "expected"),
    [
        (person(accounts.Rank.ADMINISTRATOR), b"/app/a", "/kv//app/a"),
        (person(accounts.Rank.OPERATOR), b"/config/a", "/kv//config/a"),
        (person(accounts.Rank.ADMINISTRATOR, "acme", "kv:app/:rw"), b"/config/a", "/kv//config/a"),
        (person(accounts.Rank.OPERATOR, "acme", "kv:/app/:rw"), b"/kv//app/a", "kv:/kv//app/:rw"),
    ],
)
def test_the_denial_of_a_name_from_etcd_gives_its_name_in_tiercast(who, key, expected):
    rights = key_access.Rights(who, "acme")
    for check in (rights.check_read, rights.check_write):
        with pytest.raises(errors.NotAllowedError) as caught:
            check(key)
        assert expected in caught.value.hint
