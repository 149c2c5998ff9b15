"""Members of a made-up etcd that answer, refuse, break off and lie: what is sent to whom, and how often."""

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Callable

import pytest
import trustme
from aiohttp import web

from bench import ports
from coordinator.runtime.store import inspect
from coordinator.store.backends.etcd import access, gateway, messages, status, transactions
from tests.support import etcd_cluster, idle_time, mic_world
from tiercast import errors

pytestmark = [pytest.mark.integration, pytest.mark.anyio]
"""For tests that count what is sent: a request is repeated if its response is late."""

Reply = Callable[[web.Request], web.Response | None]
"""None: the connection breaks off without an answer."""


def good(revision: int = 5, term: int = 2) -> Reply:
    header = {"cluster_id": "7", "revision": str(revision), "raft_term": str(term)}
    return lambda _: web.json_response({"header": header, "succeeded": True})


def refusal(code: int, text: str) -> Reply:
    return lambda _: web.json_response({"error": text, "message": text, "code": code}, status=400)


def broken(_request: web.Request) -> None:
    """It was sent, and nobody knows."""


ROOT_ALONE = {"code": 7, "message": "etcdserver: permission denied"}
STALE = {"code": 16, "message": "etcdserver: invalid auth token"}
STALE_STREAM = {
    "as 3.4 says it": {"error": {"grpc_code": 16, "http_code": 401, "message": "etcdserver: invalid auth token"}},
    "as 3.5 says it": {"error": STALE},
}


class Member:
    """One endpoint; its requests are recorded in `paths`."""

    def __init__(self, *replies: Reply, version: str = "3.4.23", cluster: str = "7") -> None:
        self.paths: list[str] = []
        self.tokens: list[str] = []
        self.endpoint = ""
        self._replies = list(replies)
        self._version = {"etcdserver": version, "etcdcluster": version}
        self._cluster = {"header": {"cluster_id": cluster}}

    async def answer(self, request: web.Request) -> web.StreamResponse:
        await request.read()
        self.paths.append(request.path)
        if request.path == messages.VERSION:
            assert request.method == "GET"
            return web.json_response(self._version)
        if (refused := self.refuses(request)) is not None:
            return refused
        if request.path == messages.RANGE:
            return web.json_response(self._cluster)
        if request.path == messages.LOGIN:
            return web.json_response({"token": f"t{self.paths.count(messages.LOGIN)}"})
        self.tokens.append(request.headers.get("Authorization", ""))
        assert request.headers["Grpc-Metadata-hasleader"] == "true"
        reply = self._replies.pop(0) if len(self._replies) > 1 else self._replies[0]
        made = reply(request)
        if made is None:
            assert request.transport is not None
            request.transport.close()
            return web.Response()
        return made

    def refuses(self, request: web.Request) -> web.Response | None:
        return None

    def count(self, path: str) -> int:
        return self.paths.count(path)


class Guarded(Member):
    """Of a release that Debian does not have: 3.4.42, 3.5.28 or 3.6, by what etcd's own notes say of them.

    Without the newest token it answers to nothing but `/version` and a login, and a user who is not root can read
    neither its status nor its members.
    """

    stream = STALE_STREAM["as 3.5 says it"]

    def refuses(self, request: web.Request) -> web.Response | None:
        if request.path == messages.LOGIN:
            return None
        if request.headers.get("Authorization") != f"t{self.paths.count(messages.LOGIN)}":
            streamed = request.path in {messages.KEEP_ALIVE, messages.WATCH}
            return web.json_response(self.stream if streamed else STALE, status=401)
        if request.path in {messages.STATUS, messages.MEMBERS, messages.ALARMS}:
            return web.json_response(ROOT_ALONE, status=403)
        return None


@contextlib.asynccontextmanager
async def cluster(*members: Member, user: str = "") -> AsyncIterator[gateway.Gateway]:
    runners = []
    for member, port in zip(members, ports.several(len(members)), strict=True):
        app = web.Application()
        app.router.add_route("*", "/{any:.*}", member.answer)
        runner = web.AppRunner(app, access_log=None)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", port).start()
        member.endpoint = f"127.0.0.1:{port}"
        runners.append(runner)
    address = access.Address(tuple(member.endpoint for member in members), "/x")
    made = gateway.Gateway(access.Access(address, "", user, "pw" if user else ""), etcd_cluster.CLOCK)
    try:
        yield made
    finally:
        await made.close()
        for runner in runners:
            await runner.cleanup()


async def txn(through: gateway.Gateway, sending: gateway.RetryMode) -> messages.Txn:
    return await through.call(messages.TXN, {"success": []}, messages.Txn, sending)


async def test_a_write_that_may_have_been_done_is_not_sent_again() -> None:
    first, second = Member(broken), Member(good())
    async with cluster(first, second) as through:
        with pytest.raises(errors.UnknownOutcomeError):
            await txn(through, gateway.RetryMode.ONCE)
    assert (first.count(messages.TXN), second.count(messages.TXN)) == (1, 0)


@pytest.mark.parametrize("sending", [gateway.RetryMode.READ, gateway.RetryMode.REPEATABLE])
async def test_an_idempotent_request_is_retried_at_the_next_member(
    sending: gateway.RetryMode,
) -> None:
    first, second = Member(broken), Member(good())
    async with cluster(first, second) as through:
        assert (await txn(through, sending)).succeeded
    assert (first.count(messages.TXN), second.count(messages.TXN)) == (1, 1)


async def test_a_write_that_was_certainly_not_done_is_sent_again() -> None:
    first, second = Member(refusal(14, "etcdserver: no leader")), Member(good())
    async with cluster(first, second) as through:
        assert (await txn(through, gateway.RetryMode.ONCE)).succeeded
    assert (first.count(messages.TXN), second.count(messages.TXN)) == (1, 1)


async def test_after_an_unknown_outcome_no_error_claims_that_nothing_was_done() -> None:
    full = refusal(8, "etcdserver: mvcc: database space exceeded")
    first, second = Member(broken), Member(full)
    async with cluster(first, second) as through:
        with pytest.raises(errors.UnknownOutcomeError):
            await txn(through, gateway.RetryMode.REPEATABLE)
    async with cluster(Member(full)) as through:
        with pytest.raises(errors.NoSpaceError):
            await txn(through, gateway.RetryMode.REPEATABLE)


async def test_a_refusal_that_shows_that_an_earlier_try_did_it_is_no_refusal() -> None:
    gone = refusal(5, "etcdserver: requested lease not found")
    async with cluster(Member(broken, gone)) as through:
        with pytest.raises(gateway.AlreadyAppliedError):
            await through.call(
                messages.REVOKE,
                {},
                messages.HeaderResponse,
                gateway.RetryMode.REPEATABLE,
                errors.NotFoundError,
            )
    async with cluster(Member(gone)) as through:
        with pytest.raises(errors.NotFoundError):
            await through.call(
                messages.REVOKE,
                {},
                messages.HeaderResponse,
                gateway.RetryMode.REPEATABLE,
                errors.NotFoundError,
            )


@pytest.mark.real_timeouts("store")
async def test_a_missing_leader_is_reported_within_two_seconds() -> None:
    nobody = refusal(14, "etcdserver: no leader")
    with idle_time.at_most(2.0 + 2.0):
        async with cluster(Member(nobody), Member(nobody)) as through:
            with pytest.raises(errors.NoQuorumError, match="no leader"):
                await txn(through, gateway.RetryMode.ONCE)
            assert through.doubtful


class Distant(Member):
    async def answer(self, request: web.Request) -> web.StreamResponse:
        await asyncio.sleep(0.1)
        return await super().answer(request)


async def test_the_last_try_of_a_write_waits_for_the_refusal_of_a_distant_member(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with cluster(Distant(good(), refusal(14, "etcdserver: no leader"))) as through:
        await txn(through, gateway.RetryMode.ONCE)
        monkeypatch.setattr(gateway, "CALL_S", 0.0)
        monkeypatch.setattr(gateway, "WRITE_S", 10.0)  # for a busy machine
        with pytest.raises(errors.NoQuorumError, match="no leader"):
            await txn(through, gateway.RetryMode.ONCE)


@pytest.mark.real_timeouts("store")
async def test_a_command_waits_longer_for_a_leader_than_mic_may(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gateway, "CALL_S", 0.0)
    replies = (*[refusal(14, "etcdserver: no leader")] * 3, good())
    async with cluster(Member(*replies)) as through:
        with pytest.raises(errors.NoQuorumError):
            await txn(through, gateway.RetryMode.READ)
    async with cluster(Member(*replies)) as through:
        through.patience_s = 60.0
        assert (await txn(through, gateway.RetryMode.ONCE)).succeeded


async def test_a_token_that_is_too_old_is_fetched_anew_and_the_write_sent_again() -> None:
    stale = refusal(16, "etcdserver: invalid auth token")
    member = Member(good(), stale, good(6))
    async with cluster(member, user="mic") as through:
        for _ in range(2):
            assert (await txn(through, gateway.RetryMode.ONCE)).succeeded
    assert member.count(messages.LOGIN) == 2
    assert member.tokens == ["t1", "t1", "t2"]


@pytest.mark.parametrize("version", ["3.5.3", "3.4.10", "", "2.3.8"])
async def test_an_unsupported_version_is_rejected_without_further_requests(version: str) -> None:
    member = Member(good(), version=version)
    async with cluster(member) as through:
        with pytest.raises(errors.RefusedError, match="version"):
            await txn(through, gateway.RetryMode.READ)
    assert member.paths == [messages.VERSION]


async def test_one_member_of_an_unwanted_version_or_another_cluster_is_passed_over() -> None:
    for outsider in (Member(good(), version="3.5.0"), Member(good(), cluster="8")):
        own_member = Member(good(), refusal(14, "etcdserver: no leader"), good(6))
        async with cluster(own_member, outsider) as through:
            for _ in range(2):
                assert (await txn(through, gateway.RetryMode.ONCE)).succeeded
        assert outsider.count(messages.TXN) == 0


@pytest.mark.parametrize("older", [good(revision=4), good(revision=9, term=1)])
async def test_an_answer_older_than_one_before_is_the_last(older: Reply) -> None:
    member = Member(good(revision=5, term=2), older, good(revision=50))
    async with cluster(member) as through:
        await txn(through, gateway.RetryMode.READ)
        for _ in range(2):
            with pytest.raises(errors.NeedsRecoveryError, match="older data"):
                await txn(through, gateway.RetryMode.READ)
    assert member.count(messages.TXN) == 2


@pytest.mark.real_timeouts("store")
async def test_a_server_that_is_not_etcd_is_reported() -> None:
    page: Reply = lambda _: web.Response(text="<html>", status=502)  # noqa: E731
    async with cluster(Member(page)) as through:
        with pytest.raises(errors.NoQuorumError, match="does not serve etcd's JSON API"):
            await txn(through, gateway.RetryMode.READ)
    assert json.loads(messages.encode({"key": b"a"})) == {"key": "YQ=="}


@pytest.mark.real_timeouts("store")
async def test_a_try_that_the_end_of_a_call_cuts_short_hides_no_reason_before_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with cluster(Member(good())) as through:
        call = gateway._Call(through, gateway.RetryMode.READ)
        call.record_failure(errors.NoQuorumError("no leader"))
        call.record_failure(errors.NoQuorumError("no leader yet"))
        monkeypatch.setattr(through, "clock", mic_world.Clock(through.clock.monotonic() + 3600.0))
        call.record_failure(errors.NoQuorumError("no answer within 0.1 s"))
        assert call.last.message == "no leader yet"


@pytest.mark.parametrize("refusal_of_a_stream", STALE_STREAM.values(), ids=STALE_STREAM)
async def test_an_etcd_that_answers_to_tokens_alone_renews_a_lease_after_the_token_has_expired(
    refusal_of_a_stream: dict[str, dict[str, object]],
) -> None:
    lease = {"result": {"ID": "9", "TTL": "30"}}
    member = Guarded(lambda _: web.json_response(lease), version="3.4.42")
    member.stream = refusal_of_a_stream
    async with cluster(member, user="mic") as through:
        for _ in range(2):
            kept = await through.call(messages.KEEP_ALIVE, {"ID": 9}, messages.KeepAliveResponse)
            assert kept.result.TTL == 30
            through.logins.token = "expired"
    assert member.count(messages.LOGIN) == 2
    assert member.count(messages.STATUS) == 0


async def test_a_refusal_in_a_stream_that_had_begun_is_no_lease_without_time() -> None:
    gone = {"error": {"code": 5, "message": "etcdserver: requested lease not found"}}
    async with cluster(Member(lambda _: web.json_response(gone))) as through:
        with pytest.raises(errors.NotFoundError, match="lease not found"):
            await through.call(messages.KEEP_ALIVE, {"ID": 9}, messages.KeepAliveResponse)


async def test_values_that_only_root_may_read_are_reported_as_unknown() -> None:
    member = Guarded(good(), version="3.6.0")
    async with cluster(member, user="mic") as through:
        found = await status.read(through, transactions.DataLocation("/x", "root", 1), 0)
    assert found.hidden == status.HIDDEN
    assert [one.address for one in found.members] == [member.endpoint]
    shown = "\n".join(inspect.status_lines(found, ""))
    assert "hidden " in shown
    assert "quorum" not in shown
    assert "bytes" not in shown


async def test_a_ca_for_an_etcd_without_tls_is_rejected_immediately() -> None:
    async with cluster(Member(good())) as clear:
        used = access.Access(clear.access.address, trustme.CA().cert_pem.bytes().decode())
        through = gateway.Gateway(used, etcd_cluster.CLOCK)
        with pytest.raises(errors.RefusedError, match="does not use TLS") as refused:
            await txn(through, gateway.RetryMode.ONCE)
        await through.close()
    assert "--store-ca" in refused.value.hint
