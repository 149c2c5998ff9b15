"""Executes the most frequent requests of a direct connection without a task: a put or a get of one small key.

A shortcut only ever reports a success. It declines a request that would have to wait or that would fail, and the
ordinary handler then gets that request. Errors, the audit log and retries therefore exist only there. A put may be
declined even after it has been submitted to the store, because its idempotency record keeps the handler from executing
it again.

Invariant: every request is checked against the token's current record, the active document and the token's rate limit.
"""

from collections.abc import Callable
from typing import Final

import msgspec

from coordinator import errors
from coordinator.apitypes import base, frames, routes
from coordinator.apitypes import kv as kv_types
from coordinator.domains import accounts
from coordinator.mic.keyspace import key_access
from coordinator.mic.request import context, permissions
from coordinator.mic.state import keys, records
from coordinator.store import commands, port
from coordinator.trust import tokens

VALUE_BYTES: Final = 2048  # of a get, whose response then needs no part of the budget for unsent responses
_DECLINED: Final = (errors.TiercastError, msgspec.DecodeError, UnicodeDecodeError)
_decode_put: Final = msgspec.json.Decoder(frames.PutBody).decode
_decode_get: Final = msgspec.json.Decoder(frames.GetBody).decode


class _Account(msgspec.Struct, frozen=True):
    """What follows from one version of a token's record."""

    person: accounts.Person
    name: str
    rights: key_access.Rights
    may_get: bool
    may_put: bool


class Shortcut:
    """The puts and gets of one token on the built-in store."""

    def __init__(self, ctx: context.RequestContext, replica: port.Replicated, token: str) -> None:
        assert ctx.kv is not None, "the leader always has a keyspace"
        assert ctx.leadership is not None
        self._ctx, self._space, self._leadership, self._replica = ctx, ctx.kv, ctx.leadership, replica
        self._token, self._token_id = token, tokens.public_id(token) or ""
        self._token_key = accounts.token_key(self._token_id)
        self._clock = ctx.clock
        self._record: port.KeyValue | None = None
        self._master = ""
        self._account: _Account | None = None

    @property
    def favours_watchers(self) -> bool:
        """While further puts are in progress, a prompt response keeps the writers busy, which matters more."""
        return not self._space.started_puts and bool(self._space.ceilings.watches.by_account)

    def get(self, body: bytes) -> bytes | None:
        """Return the response to a get, or None to decline."""
        if not self._replica.is_current:
            return None
        try:
            key = key_access.full_key(_decode_get(body).key.encode())
            item = self._replica.local(key)
            if not key.startswith(keys.KV) or (item is not None and len(item.value) > VALUE_BYTES):
                return None
            servers = self._space.server_keys
            if servers.reporters and servers.reporter(key):
                return None
            if (account := self._authenticate()) is None or not account.may_get:
                return None
            account.rights.check_read(key)
            self._leadership.check_term()
        except _DECLINED:
            return None
        if not self._admit():
            return None
        items = () if item is None else (key_access.to_api_item(item),)
        return msgspec.json.encode(kv_types.Ranged(revision=self._replica.revision, items=items))

    def start_put(self, body: bytes, on_finished: Callable[[int | None], None]) -> bool:
        """Start a put, or return False to decline. `Keyspace.start_put` describes `on_finished`."""
        try:
            request = _decode_put(body)
            if request.lease and not self._is_ordinary_lease(request.lease):
                return False
            if (account := self._authenticate()) is None or not account.may_put:
                return False
            put = commands.Put(key_access.full_key(request.key), request.value, request.lease)
            account.rights.check_write(put.key)
        except _DECLINED:
            return False
        if not self._admit():
            return False
        try:
            is_started = self._space.start_put(put, f"{account.name}\0{request.request}", on_finished)
        except errors.TiercastError:
            is_started = False
        if not is_started:
            self.refund()
        return is_started

    def _is_ordinary_lease(self, lease: int) -> bool:
        """A put that attaches a key to a key lease needs a reservation, which keeps that lease from ending."""
        item = self._replica.local(keys.kv_lease(lease))
        return item is not None and not records.USER_LEASE.decode(item.value).key_writer

    def refund(self) -> None:
        """Take back the charge to the rate limit for a put that the ordinary handler will charge again."""
        self._space.rates.spend(self._token_id, self._space.pace, -1.0, self._clock.monotonic())

    def identify(self) -> object:
        """Return what `Leader.identify` would return, or None to decline."""
        is_ordered = self._replica.is_current or self._space.confirmed_replica is not None
        if not is_ordered or (account := self._authenticate()) is None:
            return None
        try:
            self._leadership.check_term()
        except errors.TiercastError:
            return None
        return account.person, self._master

    def _admit(self) -> bool:
        """Charge the token's rate limit, or return False to decline."""
        if not self._ctx.is_writable or not self._leadership.left_s:
            return False
        return self._space.rates.try_acquire(self._token_id, self._space.pace, self._clock.monotonic())

    def _authenticate(self) -> _Account | None:
        record, master = self._replica.local(self._token_key), self._ctx.master_domain
        if record is not self._record or master != self._master:
            self._record, self._master, self._account = record, master, self._read_account(master)
        if (account := self._account) is None:
            return None
        person = account.person
        if person.expires and self._clock.wall() >= person.expires:
            return None
        return account if person.domain == master or person.domain in self._ctx.state.document.domains else None

    def _read_account(self, master: str) -> _Account | None:
        person = accounts.authenticate_locally(self._replica, self._token, self._clock.wall())
        if person is None:
            return None
        return _Account(
            person,
            person.qualified_name(master),
            key_access.Rights(person, master),
            may_get=permissions.allows(person, routes.BY_VERB[base.Verb.KV_GET], master),
            may_put=permissions.allows(person, routes.BY_VERB[base.Verb.KV_PUT], master),
        )
