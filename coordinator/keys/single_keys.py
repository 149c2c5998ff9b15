"""Executes the most frequent requests without a task: a put or a get of one small key. The direct connection and the
etcd port share this shortcut, and only translate their own messages.

The shortcut reports only successes. It declines a request that would have to wait or that would fail, and the ordinary
handler then gets that request. Errors, the audit log and retries therefore exist only there.

Invariants:

- The shortcut has no check of its own. Every request passes the functions that the ordinary handler calls for the
  token, the account's domain, the operation, the leadership, the rate limit and the key.
- A get reads its token and its key after a majority has confirmed the store's leader.
"""

import functools
from collections.abc import Callable
from typing import Final

from coordinator.auth import accounts
from coordinator.keys import operations
from coordinator.request import authentication, context, permissions
from coordinator.state import keys, records
from coordinator.store import commands, port
from tiercast import errors
from tiercast.api import base, routes
from tiercast_core.support import connection_errors

VALUE_BYTES: Final = 2048  # of a get, whose response then needs no part of the budget for unsent responses
_GET, _PUT = base.Verb.KV_GET, base.Verb.KV_PUT

Items = tuple[port.KeyValue, ...]


class Shortcut:
    """The puts and gets of one token on the built-in store."""

    def __init__(
        self, ctx: context.RequestContext, listener: connection_errors.Listener, token: str, certified: str = ""
    ) -> None:
        """`Authenticator.authenticate` describes `certified`."""
        assert ctx.kv is not None
        assert ctx.kv.replica is not None, "the store must have a member in this process"
        self._ctx, self._space, self._listener = ctx, ctx.kv, listener
        self.replica = ctx.kv.replica
        self._token, self._certified = token, certified
        self._account: tuple[accounts.Person, str] = accounts.NOBODY, ""
        """The account and the master domain of the last request."""
        self._callers: dict[base.Verb, context.Caller] = {}
        """The operations that `permissions.check` has allowed for them. Its result depends on nothing else."""

    @property
    def favours_watchers(self) -> bool:
        """While further puts are in progress, a prompt response keeps the writers busy, which matters more."""
        return not self._space.started_puts and bool(self._space.ceilings.watches.by_account)

    def start_get(self, key: bytes, on_finished: Callable[[Items | None], None]) -> None:
        """Read a key of the store. `on_finished` is called once, perhaps at once, and must not raise. It gets the key's
        item if there is one, as of `replica.revision`, or None if the shortcut declines.
        """
        if self.replica.is_current:
            self._finish_get(key, on_finished, True)
        elif self._read_small(key) is None:  # the ordinary handler would wait for a majority once more
            on_finished(None)
        else:
            self.replica.confirm(functools.partial(self._finish_get, key, on_finished))

    def _finish_get(self, key: bytes, on_finished: Callable[[Items | None], None], is_confirmed: bool) -> None:
        items = access = None
        try:
            if is_confirmed and (found := self._read_small(key)) is not None and (access := self._admit(_GET)):
                access.rights.check_read(key)
                items = found
        except errors.TiercastError:
            if access is not None:
                access.refund()
        except Exception as error:  # noqa: BLE001 the store calls this method, and must not see an exception
            connection_errors.report(self._listener, error)
        on_finished(items)

    def _read_small(self, key: bytes) -> Items | None:
        """Return a user's item if there is one, or None if the response needs the ordinary handler."""
        servers = self._space.server_keys
        if not key.startswith(keys.KV) or (servers.reporters and servers.reporter(key)):
            return None
        if (item := self.replica.local(key)) is None:
            return ()
        return (item,) if len(item.value) <= VALUE_BYTES else None

    def start_put(self, put: commands.Put, request: str, on_finished: Callable[[int | None], None]) -> bool:
        """Start a put, or return False to decline. `request` is its idempotency key, if it has one. The key and the
        value must be within the store's limits. `Keyspace.start_put` describes `on_finished`.
        """
        access: operations.Access | None = None

        def finish(revision: int | None) -> None:  # quoted, so that no request builds the union
            if not revision and access is not None:
                access.refund()
            on_finished(revision)

        try:
            if (put.lease and not self._is_ordinary_lease(put.lease)) or (access := self._admit(_PUT)) is None:
                return False
            access.rights.check_write(put.key)
            if self._space.start_put(put, request and f"{access.holder}\0{request}", finish, access.holder):
                return True
        except errors.TiercastError:
            pass
        if access is not None:
            access.refund()
        return False

    def _is_ordinary_lease(self, lease: int) -> bool:
        """A put that attaches a key to a key lease needs a reservation, which keeps that lease from ending."""
        item = self.replica.local(keys.kv_lease(lease))
        return item is not None and not records.USER_LEASE.decode(item.value).key_writer

    def identify(self) -> object:
        """Return the account and the master domain, or None to decline."""
        if not self.replica.is_current and self._space.confirmed_replica is None:
            return None
        try:
            return self._account if self._authenticate() else None
        except errors.TiercastError:
            return None

    def _authenticate(self) -> bool:
        """Update `_account`, or return False if this member knows no such valid token. Raises `TiercastError`."""
        ctx = self._ctx
        person = accounts.authenticate_locally(self.replica, self._token, ctx.clock.wall(), self._certified)
        if person is None:
            return False
        master = authentication.check_account(ctx, person)
        if person is not self._account[0] or master != self._account[1]:
            self._account, self._callers = (person, master), {}
        return True

    def _admit(self, verb: base.Verb) -> operations.Access | None:
        """Make the checks of `Mic.run_authorized`, and charge the rate limit. Raises `TiercastError` or returns None to
        decline.
        """
        if not self._authenticate():
            return None
        if (caller := self._callers.get(verb)) is None:
            person, master = self._account
            permissions.check(person, routes.BY_VERB[verb], master)
            caller = self._callers[verb] = context.Caller(person.qualified_name(master), "", verb, "", person)
        return operations.Access(self._ctx, caller)
