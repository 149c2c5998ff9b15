"""Executes the reads and watches of direct connections on a standby coordinator whose store is in etcd.

Invariants:

- Every request checks its token and reads its keys in etcd with a quorum, as on the active coordinator.
- A standby has no term in which to write, so it cannot audit a denial. It leaves such a request to the active
  coordinator, together with the keys that only the active coordinator knows, and does not say why.
"""

import asyncio
import collections
import math
from collections.abc import Iterable
from typing import Final

import anyio.to_thread
import msgspec

from coordinator.api.direct import backend
from coordinator.auth import accounts
from coordinator.keys import operations, staged_writes, streams
from coordinator.keyspace import ack_keys, ceilings
from coordinator.mic import dispatch
from coordinator.request import context, permissions
from coordinator.state import keys, state
from coordinator.store import port
from tiercast import errors
from tiercast.api import base, frames, kv, routes
from tiercast.common import limits
from tiercast_core import effects
from tiercast_core.document import model, upward_keys
from tiercast_core.propagation.protocol import objects
from tiercast_core.support import rate_limit
from tiercast_core.trust import signing

DOCUMENT_S: Final = 0.5  # for accounts of the master domain, whose rights do not depend on the document
_COUNTED: Final = frozenset({base.Verb.KV_GET, base.Verb.KV_WATCH, frames.STREAM})


class _Rules(msgspec.Struct, frozen=True):
    """What reads depend on in the active document."""

    digest: str
    master_domain: str
    domains: frozenset[str]
    reported: upward_keys.Matcher


class _Access(operations.ReadAccess):
    """The access to the keys that a standby can serve."""

    space: Standby
    reported: upward_keys.Matcher
    identity: object
    """The result of `Standby.identify` when the request was authorized."""

    def _check_permission(self, key: bytes, *, writes: bool) -> bytes:
        if key.startswith(ack_keys.PREFIX):
            raise _referral_error()
        try:
            return super()._check_permission(key, writes=writes)
        except errors.NotAllowedError:
            raise _referral_error() from None

    async def read_staged(self, revision: int, *, is_write: bool) -> staged_writes.Records:  # noqa: ARG002
        return await self.space.staged.read(revision)

    def reporters(self, found: Iterable[bytes]) -> tuple[kv.Reporter, ...]:
        if any(map(self.reported.matching_prefix, found)):
            raise _referral_error()
        return ()


class Standby:
    """The `backend.Backend` of a standby coordinator. Its limits for each token and account are its own."""

    def __init__(self, store: port.Store, clock: effects.Clock) -> None:
        self.store = store
        self._external = store if isinstance(store, port.External) else None
        self.rates = rate_limit.Buckets()
        self.pace = rate_limit.RateLimit(limits.KV_REQUESTS_BURST, 1 / limits.KV_REQUESTS_PER_S)
        self.ceilings = ceilings.Ceilings()
        self.staged = staged_writes.StandbyRecords(store, clock)
        self.requests: collections.Counter[tuple[str, str]] = collections.Counter()
        self.is_serving = False
        """Whether the store was intact and had an active coordinator at the last check."""
        self._clock = clock
        self._rules: _Rules | None = None
        self._read_at = -math.inf
        self._reading = asyncio.Lock()

    async def identify(self, call: base.Call) -> object:
        person, rules = await self._authenticate(call)
        return person, rules.master_domain

    async def respond(self, verb: str, call: base.Call) -> msgspec.Struct:
        if verb == base.Verb.KV_GET:
            if self._external is not None and (key := accounts.key_of_credentials(call.token)):
                return await self._external.run_presuming(key, lambda: self._get(call))
            return await self._get(call)
        if verb == base.Verb.KV_WATCH:
            access = await self._authorize(call, base.Verb.KV_WATCH)
            changes = await operations.poll(access, dispatch.decode(call.body, kv.Watch))
            if await self.identify(call) != access.identity:  # the token may have ended during the wait
                raise _referral_error()
            return changes
        raise errors.NoCoordinatorError("this coordinator is a standby", hint="use the active coordinator")

    async def _get(self, call: base.Call) -> kv.Ranged:
        access = await self._authorize(call, base.Verb.KV_GET)
        return await operations.read(access, dispatch.decode(call.body, kv.Range))

    async def watch(self, call: base.Call) -> backend.Feed:
        access = await self._authorize(call, base.Verb.KV_WATCH)
        return operations.Feed(access, dispatch.decode(call.body, kv.Watch), streams.BATCH_COST)

    def open_shortcut(self, _token: str) -> None:
        """Return no shortcut, because every request waits for etcd."""

    def try_acknowledge(self, _token: str, _body: bytes, _connection: str) -> bool:
        return False

    def disconnect(self, connection: str, *, by_client: bool) -> None:
        pass

    def count(self, verb: str, code: str) -> None:
        self.requests[verb if verb in _COUNTED else "unknown", code] += 1

    async def _authorize(self, call: base.Call, verb: base.Verb) -> _Access:
        person, rules = await self._authenticate(call)
        if not permissions.allows(person, routes.BY_VERB[verb], rules.master_domain):
            raise _referral_error()
        name = person.qualified_name(rules.master_domain)
        caller = context.Caller(name, call.source, verb, call.request_id, person)
        access = _Access(self, caller, rules.master_domain, self._clock)
        access.reported, access.identity = rules.reported, (person, rules.master_domain)
        return access

    async def _authenticate(self, call: base.Call) -> tuple[accounts.Person, _Rules]:
        if not self.is_serving:
            raise errors.NoCoordinatorError("this coordinator does not serve reads now", hint="try again")
        now = self._clock.monotonic()
        person = await accounts.authenticate(self.store, call.token, self._clock.wall())
        is_of_master = self._rules is not None and person.domain == self._rules.master_domain
        rules = await self._read_rules(now - DOCUMENT_S if is_of_master else now)
        if person.domain != rules.master_domain and person.domain not in rules.domains:
            raise errors.UnauthenticatedError(f"your account's domain {person.domain} is no longer in the document")
        return person, rules

    async def _read_rules(self, since: float) -> _Rules:
        """Return the rules of a document that has been active after the monotonic time `since`."""
        if self._read_at <= since:
            async with self._reading:  # the requests that wait here share the next read
                if self._read_at <= since:
                    begun = self._clock.monotonic()
                    self._rules, self._read_at = await self._load_rules(), begun
        assert self._rules is not None
        return self._rules

    async def _load_rules(self) -> _Rules:
        if (target := await self.store.get(keys.TARGET)) is not None:
            digest = objects.decode_target(signing.decode_envelope(target.value).payload).active.digest
            if self._rules is not None and self._rules.digest == digest:
                return self._rules
            if (body := await state.body(self.store, digest)) is not None:
                document = await anyio.to_thread.run_sync(model.from_canonical, body)
                reported = upward_keys.Matcher(upward_keys.of_document(document).report)
                return _Rules(digest, document.general.master_domain, frozenset(document.domains), reported)
        raise errors.NoCoordinatorError("the store has no active document", hint="try again")


def _referral_error() -> errors.RefusedError:
    return errors.RefusedError("only the active coordinator responds to this request")
