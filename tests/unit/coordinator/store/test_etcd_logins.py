"""Tests logins to an etcd that hashes passwords slowly, with the product's own timeouts and a virtual clock."""

import asyncio  # noqa: TID251 the etcd backend uses asyncio
import contextlib
import functools
import selectors

import pytest

from coordinator.store.backends.etcd import access, gateway, keys, logins, members, messages, store
from tests.support import store_disk
from tiercast import errors
from tiercast_core import names

SLOW_S = 7.0
QUORUM_S = 2.0
"""A missing quorum must be reported within this time."""


class VirtualTime(selectors.SelectSelector):
    """A selector that advances its clock instead of waiting."""

    now = 0.0

    def monotonic(self):
        return self.now

    def select(self, timeout=None):
        assert timeout is not None, "every task is blocked"
        self.now += timeout
        return []


class Member:
    """An etcd member that requires a token. `fault` is `frozen`, `partitioned` or `no leader`, from `fault_at` on."""

    def __init__(self, login_s=0.05, fault="", fault_at=0.0):
        self.login_s, self.fault, self.fault_at = login_s, fault, fault_at
        self.logins = 0

    async def respond(self, etcd, path, headers):
        """Return the response, or the text of an error."""
        if path == messages.LOGIN:
            self.logins += 1
        await asyncio.sleep(self.login_s if path == messages.LOGIN else 0.001)
        fault = self.fault if etcd.clock.now >= self.fault_at else ""
        if path == messages.VERSION and fault != "frozen":
            return messages.Version("3.5.16")
        if fault == "no leader" and messages.HAS_LEADER in headers:
            return "no leader"
        if fault:
            await asyncio.Event().wait()
        if path == messages.LOGIN:
            return etcd.password_error or messages.Login(etcd.token)
        if headers.get("Authorization") != etcd.token:
            return "invalid auth token" if "Authorization" in headers else "user name is empty"
        guard = messages.Item(value=messages.encode(keys.Guard(keys.FORMAT, "c1", "root")))
        if path == messages.RANGE:
            return messages.Range(header=messages.Header(cluster_id=7), kvs=(guard,))
        ranges = (messages.OperationResponse(messages.Range(kvs=(guard,))),) * 2
        return messages.Txn(messages.Header(cluster_id=7), succeeded=True, responses=ranges)


class Etcd:
    """A store whose requests go to fake members."""

    def __init__(self, *fakes):
        self.clock, self.token, self.password_error = VirtualTime(), "first", ""
        self.fakes = {f"127.0.0.1:{number}": fake for number, fake in enumerate(fakes, 1)}
        used = access.Access(access.Address(tuple(self.fakes), "/x"), "", "mic", "password")
        self.store = store.EtcdStore(used, names.ClusterId("c1"), self.clock, store_disk.SeededRandom(1), create=False)
        self.gateway = self.store.gateway
        self.gateway.members.request = self._request

    async def _request(self, member, path, _body, _answer, *, headers, limit_s):
        try:
            async with asyncio.timeout(limit_s):
                response = await self.fakes[member.endpoint].respond(self, path, headers)
        except TimeoutError:
            raise members.UnansweredError(errors.NoQuorumError("no response")) from None
        if isinstance(response, str):
            raise members.RefusedError(messages.ErrorResponse(message=f"etcdserver: {response}"), member.endpoint, path)
        return response

    async def write(self):
        assert (await self.gateway.call(messages.TXN, {}, messages.Txn, gateway.RetryMode.ONCE)).succeeded

    def run(self, scenario):
        async def main():
            async with self.store:
                await scenario()
            assert asyncio.all_tasks() == {asyncio.current_task()}

        with contextlib.closing(asyncio.SelectorEventLoop(self.clock)) as loop:
            loop.time = self.clock.monotonic
            loop.run_until_complete(main())


@pytest.mark.parametrize("count", [1, 3])
def test_a_store_opens_with_one_slow_login_per_member(count):
    etcd = Etcd(*(Member(SLOW_S) for _ in range(count)))
    etcd.run(etcd.store.ensure_connected)
    assert etcd.clock.now < SLOW_S + 0.1
    assert [fake.logins for fake in etcd.fakes.values()] == [1] * count


@pytest.mark.parametrize("count", [1, 3])
def test_concurrent_writes_share_the_slow_renewal_of_an_expired_token(count):
    etcd = Etcd(*(Member(SLOW_S) for _ in range(count)))

    async def scenario():
        await etcd.write()
        etcd.token = "second"
        await asyncio.gather(*(etcd.write() for _ in range(20)))

    etcd.run(scenario)
    assert [fake.logins for fake in etcd.fakes.values()] == [2] * count


def test_a_request_to_one_member_waits_for_a_slow_login():
    etcd = Etcd(Member(SLOW_S), Member(SLOW_S))
    through = etcd.gateway
    etcd.run(functools.partial(through.call_member, through.members.current, messages.TXN, {}, messages.Txn))
    assert [fake.logins for fake in etcd.fakes.values()] == [1, 0]


def test_a_login_continues_after_its_caller_is_cancelled():
    etcd = Etcd(member := Member(SLOW_S))

    async def scenario():
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(etcd.write(), SLOW_S - 1)
        await asyncio.wait_for(etcd.write(), 1.1)

    etcd.run(scenario)
    assert member.logins == 1


@pytest.mark.parametrize("fault", ["frozen", "partitioned", "no leader", ""])
def test_a_login_that_hangs_at_one_member_does_not_delay_the_failover(fault):
    etcd = Etcd(Member(SLOW_S, fault, fault_at=0.01), Member())
    etcd.run(etcd.write)
    assert etcd.clock.now < gateway.TURN_S + gateway.PAUSE_S + 0.1


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("fault", ["frozen", "partitioned", "no leader"])
@pytest.mark.parametrize("fault_at", [0.01, 4.0])
def test_a_quorum_that_is_lost_during_a_login_is_reported_within_two_seconds(count, fault, fault_at):
    etcd = Etcd(*(Member(SLOW_S, fault, fault_at) for _ in range(count)))
    with pytest.raises(errors.NoQuorumError):
        etcd.run(etcd.write)
    assert fault_at < etcd.clock.now < fault_at + QUORUM_S


@pytest.mark.parametrize("count", [1, 3])
def test_a_wrong_password_is_reported_after_a_slow_login(count):
    etcd = Etcd(*(Member(SLOW_S) for _ in range(count)))
    etcd.password_error = "authentication failed, invalid user ID or password"
    with pytest.raises(errors.UnauthenticatedError):
        etcd.run(etcd.write)
    assert etcd.clock.now < SLOW_S + 0.1


@pytest.mark.parametrize("count", [1, 3])
def test_a_login_that_never_ends_fails_the_call(count):
    etcd = Etcd(*(Member(3600.0) for _ in range(count)))
    with pytest.raises(errors.NoQuorumError, match="login"):
        etcd.run(etcd.write)
    assert logins.LOGIN_S < etcd.clock.now < logins.LOGIN_S + QUORUM_S
