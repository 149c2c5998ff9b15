"""An error of the store in etcd that reports a rejection means that nothing was written."""

import asyncio
import itertools

import pytest

from coordinator.store import commands
from coordinator.store.backends.etcd import large_values, members, messages, reads, refusals
from tests.support import etcd_cluster
from tiercast import errors

pytestmark = [pytest.mark.integration, pytest.mark.etcd, pytest.mark.anyio]
FULL = messages.ErrorResponse(8, "etcdserver: mvcc: database space exceeded")
PUT = (commands.put(b"/k", b"1"),)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with etcd_cluster.running(tmp_path_factory.mktemp("etcd") / "c") as running:
        yield running


@pytest.fixture
async def store(cluster):
    async with await cluster.store(f"/t-{etcd_cluster.RANDOM.token(4)}", grpc=False) as opened:
        opened.gateway.patience_s = etcd_cluster.START_S
        yield opened


def report_full(store, monkeypatch, *, executes, marker=b"request_put", afterwards=None):
    """Let etcd respond that it is full to each request that contains `marker`, before or after it executes it."""
    send, is_full = store.gateway.members.request, []

    async def request(member, path, body, answer, **options):
        if is_full and afterwards:
            raise members.RefusedError(messages.ErrorResponse(message=afterwards), member.endpoint, path)
        if marker not in body:
            return await send(member, path, body, answer, **options)
        if executes:
            await send(member, path, body, answer, **options)
        is_full.append(True)
        raise members.RefusedError(FULL, member.endpoint, path)

    monkeypatch.setattr(store.gateway.members, "request", request)


async def test_writers_that_reach_the_quota_together_learn_what_was_written(tmp_path):
    flags = ("--quota-backend-bytes", str(4 << 20), "--backend-batch-limit", "1")
    acknowledged, numbers = set(), itertools.count(1)

    async def write_until_rejected():
        for number in numbers:
            puts = (commands.put(b"/k/%d" % number, b""), commands.put(b"/large", bytes(100_000)))
            try:
                await store.commit(commands.Txn(success=puts, request=commands.RequestId(session, number)))
            except errors.NoSpaceError:
                return
            acknowledged.add(puts[0].key)

    with etcd_cluster.running(tmp_path / "etcd", flags=flags) as cluster:
        cluster.ask("e0", "/v3/kv/put", key=b"/other")  # a shared etcd is not compacted
        async with await cluster.store("/t") as store:
            store.gateway.patience_s = etcd_cluster.START_S
            session = await store.open_session()
            await asyncio.gather(*(write_until_rejected() for _ in range(16)))
            assert {item.key for item in (await store.scan(b"/k/")).items} == acknowledged


@pytest.mark.parametrize("holds", [True, False])
async def test_a_transaction_that_a_full_etcd_has_executed_returns_its_result(store, monkeypatch, holds):
    request = commands.RequestId(await store.open_session(), 1)
    report_full(store, monkeypatch, executes=True)
    result = await store.commit(commands.Txn((commands.compare_mod(b"/k", 0 if holds else 5),), PUT, PUT, request))
    assert (result.succeeded, result.revision) == (holds, (await store.get(b"/k")).mod_revision)


@pytest.mark.parametrize("has_id", [True, False])
async def test_a_transaction_that_a_full_etcd_has_not_executed_is_rejected(store, monkeypatch, has_id):
    request = commands.RequestId(await store.open_session(), 1) if has_id else None
    report_full(store, monkeypatch, executes=False)
    with pytest.raises(errors.NoSpaceError):
        await store.commit(commands.Txn(success=PUT, request=request))


@pytest.mark.parametrize("has_id", [True, False])
async def test_the_outcome_at_a_full_etcd_is_unknown_without_a_readable_record(store, monkeypatch, has_id):
    request = commands.RequestId(await store.open_session(), 1) if has_id else None
    report_full(store, monkeypatch, executes=True, afterwards="etcdserver: corrupt cluster" if has_id else None)
    with pytest.raises(errors.UnknownOutcomeError):
        await store.commit(commands.Txn(success=PUT, request=request))


@pytest.mark.parametrize("executes", [True, False])
async def test_a_restore_into_a_full_etcd_fails_only_if_the_old_keys_stay(cluster, store, monkeypatch, executes):
    await store.commit(commands.Txn(success=PUT))
    report_full(store, monkeypatch, executes=executes)
    (outcome,) = await asyncio.gather(store.replace_content(()), return_exceptions=True)
    async with await cluster.store(store.gateway.access.address.prefix) as reopened:
        assert isinstance(outcome, errors.NoSpaceError) == (await reopened.get(b"/k") is not None) == (not executes)


async def test_a_write_whose_large_result_cannot_be_read_is_not_reported_as_rejected(store, monkeypatch):
    async def lose_quorum(*_arguments):
        raise errors.NoQuorumError("no quorum")

    await store.commit(commands.Txn(success=(commands.put(b"/large", bytes(large_values.INLINE_BYTES)),)))
    monkeypatch.setattr(reads.Reader, "_read_large_value", lose_quorum)
    with pytest.raises(errors.UnknownOutcomeError):
        await store.commit(commands.Txn(success=(*PUT, commands.read(b"/large"))))
    with pytest.raises(errors.NoQuorumError):
        await store.commit(commands.Txn(success=(commands.read(b"/large"),)))


@pytest.mark.parametrize(
    ("alert", "is_definite"), [("bad certificate", True), ("bad record MAC", False), ("internal error", False)]
)
def test_only_a_failed_handshake_of_the_gateway_proves_that_nothing_was_executed(alert, is_definite):
    verdict = refusals.classify(messages.ErrorResponse(14, f"error reading from server: remote error: tls: {alert}"))
    assert (verdict.fate is not refusals.ErrorOutcome.UNKNOWN) == is_definite
