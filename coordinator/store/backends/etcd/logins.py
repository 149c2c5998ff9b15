"""Gets the auth token for an etcd user.

etcd hashes the password for every login, which can take far longer than any other request. A login therefore runs in
the background, where a caller's timeout does not abort it. While it runs, a read checks repeatedly that the member
responds and has a quorum, which tells a slow login from an unavailable member.

Invariants:

- Each member has at most one login in progress. The first token from any member ends all logins.
- A caller never waits for one member for longer than its own timeout, so a login does not delay a failover.
"""

import asyncio
from typing import Final

from coordinator.store.backends.etcd import access, keys, members, messages, refusals
from tiercast import errors
from tiercast_core import effects

LOGIN_S: Final = 30.0  # the longest login at a member that responds to other requests
CHECK_EVERY_S: Final = 0.2  # with etcd's default cost of hashing, a login usually ends before the first check


class PendingError(members.UnansweredError):
    """A caller has stopped waiting for a login that is still in progress."""


class Logins:
    """The current auth token, and the logins in progress."""

    def __init__(self, used: access.Access, endpoints: members.Members, clock: effects.Clock) -> None:
        self._access = used
        self._members = endpoints
        self._clock = clock
        self.token = ""
        self.waited_s = 0.0
        """The total time for which a login has been in progress at a member that was available."""
        self._counted_until = 0.0
        self._tasks: dict[members.Member, asyncio.Task[None]] = {}
        self._waiters: dict[asyncio.Future[members.RequestError | None], members.Member] = {}

    async def log_in(self, member: members.Member, *, wait_s: float, check_s: float) -> None:
        """Start a login at the member unless one is in progress there, and wait until any login has set `token`.

        Raises `PendingError` after `wait_s`, and the errors of `members.request` if the login fails. The login fails
        if the member does not respond to a check within `check_s`.
        """
        if member not in self._tasks or self._tasks[member].done() or self._tasks[member].cancelling():
            self._tasks[member] = asyncio.ensure_future(self._run(member, check_s))
        outcome: asyncio.Future[members.RequestError | None] = asyncio.get_running_loop().create_future()
        self._waiters[outcome] = member
        try:
            await asyncio.wait((outcome,), timeout=wait_s)
        finally:
            del self._waiters[outcome]
        if not outcome.done():
            raise PendingError(errors.NoQuorumError(f"etcd at {member.endpoint} did not respond to the login in time"))
        if (failure := outcome.result()) is not None:
            raise failure

    async def _run(self, member: members.Member, check_s: float) -> None:
        try:
            self.token = await self._request_token(member, check_s)
        except (members.NotSentError, members.UnansweredError) as failure:
            self._notify(failure, only=member)
        except members.RefusedError as refused:
            # The other members would reject a wrong password too.
            self._notify(refused, only=None if refused.fate is refusals.ErrorOutcome.REFUSED else member)
        else:
            for other, task in self._tasks.items():
                if other is not member:
                    task.cancel()
            self._notify(None, only=None)

    def _notify(self, failure: members.RequestError | None, *, only: members.Member | None) -> None:
        for outcome, member in self._waiters.items():
            if only in {None, member} and not outcome.done():
                outcome.set_result(failure)

    async def _request_token(self, member: members.Member, check_s: float) -> str:
        body = messages.encode({"name": self._access.user, "password": self._access.password})
        login = asyncio.ensure_future(
            self._members.request(member, messages.LOGIN, body, messages.Login, headers={}, limit_s=LOGIN_S)
        )
        checks = asyncio.ensure_future(self._count_while_available(member, check_s))
        try:
            await asyncio.wait((login, checks), return_when=asyncio.FIRST_COMPLETED)
            if not login.done():
                checks.result()  # raises the reason why the member is unavailable
            return login.result().token
        finally:
            login.cancel()
            checks.cancel()
            await asyncio.gather(login, checks, return_exceptions=True)

    async def _count_while_available(self, member: members.Member, check_s: float) -> None:
        """Add to `waited_s` for as long as the member responds and has a quorum. Then raise the member's error."""
        body = messages.encode({"key": keys.guard_key(self._access.address.prefix), "keys_only": True})
        headers = {messages.HAS_LEADER: "true"}
        begun = self._clock.monotonic()
        while True:
            await asyncio.sleep(CHECK_EVERY_S)
            try:
                await self._members.request(
                    member, messages.RANGE, body, messages.HeaderResponse, headers=headers, limit_s=check_s
                )
            except members.RefusedError as refused:
                # etcd confirms its quorum before it rejects a read that has no token.
                if refused.fate not in {refusals.ErrorOutcome.REFUSED, refusals.ErrorOutcome.LOGIN}:
                    raise
            now = self._clock.monotonic()
            self.waited_s += now - max(begun, self._counted_until)
            self._counted_until = now

    async def close(self) -> None:
        for task in self._tasks.values():
            task.cancel()
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)
