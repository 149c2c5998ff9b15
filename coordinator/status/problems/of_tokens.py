"""Renews the tokens that their use keeps valid, finds the others that are about to expire although a client still
depends on them, and exports every token's expiry.

The uses are stored, so that a new leader knows about a client that runs only once a month. A site relay checks its
clients without the coordinator, even while offline, so a token is in use for as long as a relay lists it.
"""

import collections
import contextlib
import datetime as dt
import math
import shlex
from collections.abc import Iterable, Iterator, Mapping

import anyio

from coordinator.accounts import accounts as stored_accounts
from coordinator.auth import accounts, pods
from coordinator.keys import relay_grants
from coordinator.request import context
from coordinator.state import token_table
from coordinator.status.problems import saving
from tiercast import errors
from tiercast.api import measurements, problems
from tiercast_core.support import metric_catalogue

DAY_S = 86400.0
SHORTEST_S = 7 * DAY_S - 1.0  # whoever creates a shorter token wants it to expire; the second absorbs rounding
NOTICE_S, URGENT_S = 14 * DAY_S, DAY_S
EXPIRED_S = 7 * DAY_S  # the expiry must not resolve the problem
IN_USE_S = 35 * DAY_S  # covers a monthly job
HANDOVER_S = 3600.0  # for the clients to change to a successor
SAVE_S = 3600.0  # a failover loses at most this much of a token's last use
RENEW_S = 3600.0  # between the renewals of a token that is in use

_Uses = Mapping[str, token_table.TokenUse]


class _StoredUses:
    def __init__(self) -> None:
        self.store = saving.PrefixRecordStore(token_table.USES, token_table.TokenUse)
        self.uses: _Uses = {}


async def follow(ctx: context.RequestContext) -> None:
    """Load the stored uses, and keep the copy of the tokens current until cancelled."""
    table, stored = ctx.component(token_table.TokenTable), ctx.component(_StoredUses)
    if not table.is_loaded:
        stored.uses = await stored.store.load(ctx)
        table.uses = dict(stored.uses)
    with contextlib.closing(ctx.store.watch(accounts.TOKENS)) as watch:
        while True:
            batch = await watch.next()
            if batch.reset is not None:
                records = (accounts.TOKEN.decode(item.value) for item in batch.reset.items)
                table.records, table.is_loaded = {record.id: record for record in records}, True
            for event in batch.events:
                token = event.item.key.removeprefix(accounts.TOKENS).decode()
                if event.deleted:
                    table.records.pop(token, None)
                else:
                    table.records[token] = accounts.TOKEN.decode(event.item.value)


async def save_uses(ctx: context.RequestContext) -> None:
    """Store the uses of the tokens that can open a problem, if they are new or much later than the stored ones."""
    table, stored = ctx.component(token_table.TokenTable), ctx.component(_StoredUses)
    if not table.is_loaded:
        return
    wanted = {}
    for token, use in table.uses.items():
        if token in table.records and _is_long_lived(table.records[token]):
            old = stored.uses.get(token, use)
            is_recent = abs(use.last - old.last) < SAVE_S and use.by_certificate == old.by_certificate
            wanted[token] = old if is_recent else use
    stored.uses = wanted
    await stored.store.save(ctx, wanted)


async def renew_used(ctx: context.RequestContext) -> None:
    """Let the lifetime of each token that its use keeps valid begin at its last use. The next call repeats a failed
    write.
    """
    table, wall = ctx.component(token_table.TokenTable), ctx.clock.wall()
    uses = dict(table.uses)
    used = (table.records[token] for token in uses if token in table.records)
    due = [record for record in used if _needs_renewal_by_use(record, uses[record.id], wall)]
    if not due or not ctx.is_writable:
        return
    listed = relay_grants.listed_tokens(ctx.state.expanded)
    if not (due := [record for record in due if not table.has_certificate(record, listed)][: saving.AT_ONCE]):
        return
    with anyio.move_on_after(saving.LOCK_S) as waiting, contextlib.suppress(errors.TiercastError):
        async with ctx.lock_for_change():
            waiting.deadline = math.inf
            stored = set(await accounts.tokens_of(ctx.store))  # the copy may not show a revocation yet
            if renewed := [one.renewed(uses[one.id].last) for one in due if one in stored]:
                await ctx.commit(context.Change(tuple(stored_accounts.put_operations(*renewed)), ctx.state))


def _needs_renewal_by_use(record: accounts.TokenRecord, use: token_table.TokenUse, wall: float) -> bool:
    is_due = use.last >= record.made + RENEW_S or (use.last > record.made and record.expires - wall < NOTICE_S)
    return is_due and record.is_renewed_by_use and not record.is_expired(wall)


def find_problems(ctx: context.RequestContext) -> Iterator[problems.OpenProblem]:
    table, wall = ctx.component(token_table.TokenTable), ctx.clock.wall()
    table.update_uses(wall)
    if not any(_is_expiring(record, wall) for record in table.records.values()):
        return
    listed = relay_grants.listed_tokens(ctx.state.expanded)
    for record in _needing_renewal(table.records.values(), table.uses, listed, wall):
        has_certificate = table.has_certificate(record, listed)
        is_expired, use = record.is_expired(wall), table.uses.get(record.id)
        if use and not has_certificate and _needs_renewal_by_use(record, use, wall):
            continue
        usage = "a site relay lists it in `etcd_tokens`" if record.id in listed else ""
        usage = usage or f"it was last used on {_format_time(use.last if use else wall)[:10]}"
        advice, command = _remedy(ctx, record, has_certificate=has_certificate)
        yield problems.OpenProblem(
            f"{problems.TOKEN}/{record.id}",
            problems.TOKEN,
            problems.CRITICAL if record.expires - wall < URGENT_S else problems.WARNING,
            f"the token {record.id} of {_account(ctx, record)} {'has expired' if is_expired else 'expires soon'}",
            f"it {'was' if is_expired else 'is'} valid until {_format_time(record.expires)}, and {usage}{advice}",
            command,
        )


def _needing_renewal(
    records: Iterable[accounts.TokenRecord], uses: _Uses, listed: frozenset[str], wall: float
) -> Iterator[accounts.TokenRecord]:
    """Yield the expiring tokens that are in use and have no successor.

    A successor is a lasting token with the same account and rights. It may just as well belong to another program, so
    it counts only if the use of the old token has ended soon after its own use began.
    """
    expiring, successions = [], collections.defaultdict[object, float](float)
    for record in filter(_is_long_lived, records):
        if _is_expiring(record, wall):
            expiring.append(record)
        elif not record.is_expired(wall):
            began = uses[record.id].first if record.id in uses else record.made
            successions[_rights(record)] = max(successions[_rights(record)], began)
    for record in expiring:
        last_use = uses[record.id].last if record.id in uses else 0.0
        if record.id in listed or last_use > max(wall - IN_USE_S, successions[_rights(record)] + HANDOVER_S):
            yield record


def _rights(record: accounts.TokenRecord) -> object:
    return record.domain, record.name, record.kind, record.rank, frozenset(record.scopes)


def _is_long_lived(record: accounts.TokenRecord) -> bool:
    return record.expires - record.made >= SHORTEST_S


def _is_expiring(record: accounts.TokenRecord, wall: float) -> bool:
    left_s = record.expires - wall
    return -EXPIRED_S < left_s < NOTICE_S and left_s < (record.expires - record.made) / 3 and _is_long_lived(record)


def _remedy(ctx: context.RequestContext, record: accounts.TokenRecord, *, has_certificate: bool) -> tuple[str, str]:
    """Return the end of the problem's cause, and its command."""
    ttl = [] if record.is_renewed_by_use else ["--ttl", f"{round((record.expires - record.made) / DAY_S)}d"]
    if record.kind is accounts.Kind.LOGIN:
        return "", shlex.join(["tiercast", "login", _account(ctx, record), *ttl])
    if record.is_expired(ctx.clock.wall()):
        domain = [] if record.domain == ctx.master_domain else ["--domain", record.domain]
        scopes = [word for scope in record.scopes for word in ("--scope", str(scope))]
        options = [*domain, *ttl, "--role", record.rank.label, *scopes, *(["--certificate", "DIR"] * has_certificate)]
        return "; its clients need a new token", f"tiercast admin token create {shlex.join([record.name, *options])}"
    if has_certificate:
        return "; DIR is the directory of its certificate, on the client's machine", "tiercast admin token renew DIR"
    return "", f"tiercast admin token renew {record.id}"


def _account(ctx: context.RequestContext, record: accounts.TokenRecord) -> str:
    return accounts.qualified_name(record.name, record.domain, ctx.master_domain)


def _format_time(wall: float) -> str:
    return f"{dt.datetime.fromtimestamp(wall, dt.UTC):%Y-%m-%d %H:%M} UTC"


def metrics(ctx: context.RequestContext) -> Iterator[measurements.Family]:
    table = ctx.component(token_table.TokenTable)
    table.update_uses(ctx.clock.wall())
    labelled = [
        ({"id": record.id, "account": _account(ctx, record), "kind": str(record.kind)}, record)
        for record in table.records.values()
        if record.expires and not pods.is_session(record)  # the session of every deleted pod expires
    ]
    yield metric_catalogue.labelled("token_end_timestamp_seconds", [(labels, one.expires) for labels, one in labelled])
    yield metric_catalogue.labelled(
        "token_last_use_timestamp_seconds",
        [(labels, table.uses[one.id].last) for labels, one in labelled if one.id in table.uses],
    )
