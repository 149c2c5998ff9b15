"""Authenticates the token of a request, and records rejected requests in the audit log.

Rejected changes and permission denials are audited. To keep a caller from flooding the log, at most one entry per
second is written for each combination of account, operation and reason. Unknown callers share one entry per
second for failed logins, one for failed logins of pods, and one for all other rejections. Each entry includes the
number of entries that were skipped.
"""

import collections
import contextlib
import hashlib

import anyio.to_thread
import msgspec

from coordinator.auth import accounts
from coordinator.request import context
from coordinator.state import token_table
from tiercast import errors
from tiercast.api import base
from tiercast_core.host import logs

ALIKE_AUDITED_S = 1.0  # at a higher rate, such entries would displace all others within hours
KINDS_KEPT = 1024  # kinds of refusals, each about 200 bytes; the least recent one is removed first
INLINE_DIGEST_BYTES = 1024 * 1024  # 2 ms

_LOG = logs.Log("mic")


class DeniedError(errors.NotAllowedError):
    """A login was denied although the user's identity was verified. The error carries the user's name for the audit
    log, because the request has no token that identifies the user.
    """

    def __init__(self, name: str, message: str, hint: str) -> None:
        super().__init__(message, hint=hint)
        self.name = name


class RejectedProofError(errors.UnauthenticatedError):
    """A login was denied because another issuer's token is invalid. If the token's signature is valid, the error
    carries the name of its holder for the audit log.
    """

    def __init__(self, name: str, message: str, hint: str) -> None:
        super().__init__(message, hint=hint)
        self.name = name


class Authenticator:
    """Authenticates callers and audits refusals."""

    def __init__(self, ctx: context.RequestContext) -> None:
        self._ctx = ctx
        self._rate_limits: collections.OrderedDict[tuple[str, str, str], tuple[float, int]] = collections.OrderedDict()
        """For each kind of rejection, when the next entry may be written and how many were skipped since the last
        one.
        """

    async def authenticate(
        self, caller: context.Caller, token: str, certified: str = "", *, is_ordered: bool = False
    ) -> context.Caller:
        """Authenticate a request, and return the caller with the account filled in. Raises `UnauthenticatedError`
        if the token is invalid or the account's domain no longer exists.

        `certified` is the id of the token that belongs to the client's certificate. That token is used if the
        request carries no token of its own.

        `is_ordered` says that the store's log orders the request after every earlier change of the token, so that the
        token needs no round trip to a quorum. That is true of a transaction, which commits only within this
        coordinator's term: every change of a token in that term is applied here before it is acknowledged. It is also
        true of the delivery of changes that this member has applied.
        """
        ctx, wall = self._ctx, self._ctx.clock.wall()
        replica = ctx.kv.confirmed_replica if is_ordered and ctx.kv is not None else None
        person = None if replica is None else accounts.authenticate_locally(replica, token, wall)
        try:
            if person is None and certified and not token:
                person = await accounts.of_certificate(ctx.store, certified, wall)
            elif person is None:
                person = await accounts.authenticate(ctx.store, token, wall, ctx.fallback)
        except errors.UnauthenticatedError as error:
            if not ctx.recovery:
                raise
            hint = "the store has lost data, perhaps including this token; recover it with `tiercast store recover`"
            raise errors.UnauthenticatedError(error.message, hint=hint) from error
        return msgspec.structs.replace(caller, name=person.qualified_name(check_account(ctx, person)), person=person)

    async def audit_refusal(self, caller: context.Caller, error: errors.TiercastError, *, mutates: bool) -> None:
        """Record a rejected request in the audit log, unless too many similar entries were just written. This
        method never raises an error.
        """
        if isinstance(error, DeniedError | RejectedProofError):
            caller = msgspec.structs.replace(caller, name=error.name)
        _LOG.info("refused", who=caller.name, source=caller.source, verb=caller.verb, code=error.code)
        if caller.name and not mutates and not isinstance(error, errors.NotAllowedError):
            return
        skipped_note = self._apply_rate_limit(_kind(caller, error))
        if skipped_note is None or self._ctx.recovery or self._ctx.step_down_reason is not None:
            return
        with contextlib.suppress(errors.TiercastError):
            await self._ctx.audit_refusal(caller, error.code, error.message + skipped_note)

    def _apply_rate_limit(self, kind: tuple[str, str, str]) -> str | None:
        """Apply the rate limit to the audit entry of a rejection. Return None if the entry must be skipped.

        Otherwise, return a note for the entry that says how many similar entries were skipped. The note is empty
        if none were.
        """
        now = self._ctx.clock.monotonic()
        due, skipped = self._rate_limits.get(kind, (now, 0))
        if now < due:
            self._rate_limits[kind] = (due, skipped + 1)
            return None
        self._rate_limits[kind] = (now + ALIKE_AUDITED_S, 0)
        self._rate_limits.move_to_end(kind)
        if len(self._rate_limits) > KINDS_KEPT:
            self._rate_limits.popitem(last=False)
        return f"; {skipped} similar requests before this one were not recorded" if skipped else ""


def check_account(ctx: context.RequestContext, person: accounts.Person) -> str:
    """Check an account whose token has just been read against the active document, record the token's use, and
    return the master domain. Raises `DeposedError` if that document may be outdated, and `UnauthenticatedError` if it
    lacks the account's domain.
    """
    if ctx.leadership is not None:
        ctx.leadership.check_term()
    master = ctx.master_domain
    if person.domain != master and person.domain not in ctx.state.document.domains:
        raise errors.UnauthenticatedError(
            f"your account's domain {person.domain} is no longer in the document",
            hint=f"ask an administrator of {master}",
        )
    ctx.component(token_table.TokenTable).seen.add(person.token)
    return master


def _kind(caller: context.Caller, error: errors.TiercastError) -> tuple[str, str, str]:
    """Return the key that groups similar rejected requests for the audit log's rate limit. Unauthenticated callers
    are not distinguished, because they can send any name.
    """
    if caller.name:
        return caller.name, caller.verb, error.code
    return "", caller.verb if caller.verb in {base.Verb.LOGIN, base.Verb.POD_LOGIN} else "", ""


async def digest(body: bytes) -> str:
    """Compute a request's digest for the audit log. Large requests are hashed in a thread."""
    if len(body) < INLINE_DIGEST_BYTES:
        return hashlib.sha256(body).hexdigest()
    return await anyio.to_thread.run_sync(lambda: hashlib.sha256(body).hexdigest())
