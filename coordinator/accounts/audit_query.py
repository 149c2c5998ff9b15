"""Reads filtered pages of the audit log. Clients also use these pages to follow the log and to export it.

A change is logged in the transaction that makes the change, and a rejection is logged in a separate write. The
number and size of entries are limited and the oldest entries are deleted, so every page reports the number of the
oldest entry that remains. One request examines about `limits.AUDIT_LOOKED_AT` entries at most, and its response
says where to continue.
"""

import bisect
from collections.abc import Sequence

import anyio
import msgspec

from coordinator.request import context
from coordinator.state import audit_log, keys, records
from tiercast.api import people, verbs
from tiercast.common import limits
from tiercast_core.support import name_lists

WAIT_S = 25.0  # below the 30 s after which a request over a link times out
BLOCK = 200  # entries read at once
OK = audit_log.OK
REFUSED = "refused"
"""A filter value that matches every outcome except `ok`."""

_Found = tuple[int, records.AuditEntry]


async def list_entries(
    ctx: context.RequestContext, _caller: context.Caller, request: people.ListAudit
) -> people.AuditPage:
    """Return one page of the audit log. By default, the page lists the entries before number `before`, newest
    first. With `oldest_first`, it lists the entries after number `after`, and the request waits up to `wait_s`
    seconds if there are none yet.
    """
    if request.oldest_first and request.wait_s > 0:
        with anyio.move_on_after(min(request.wait_s, WAIT_S)):
            while ctx.state.audit_next <= request.after + 1 and ctx.step_down_reason is None:
                await ctx.notifier.wait()
    index, last = ctx.component(audit_log.Index), ctx.state.audit_next - 1
    await index.catch_up(ctx.store, last + 1)
    first, complete_from = next(iter(index.numbers), 0), index.complete_from
    stored = index.numbers[: bisect.bisect_right(index.numbers, last)]
    if request.oldest_first:
        numbers = stored[bisect.bisect_right(stored, request.after) :]
        end = max(last, request.after)
    else:
        numbers = (stored[: bisect.bisect_left(stored, request.before)] if request.before > 0 else stored)[::-1]
        end = first
    entries, following = await _page(ctx, request, numbers)
    cursor = end if following is None else following - 1 if request.oldest_first else following + 1
    return people.AuditPage(tuple(entries), first, last, cursor, following is not None, complete_from)


async def _page(
    ctx: context.RequestContext, request: people.ListAudit, numbers: Sequence[int]
) -> tuple[list[people.AuditView], int | None]:
    """Read the audit entries with these numbers, in order, until a page is full. Return the entries that match the
    request's filters, and the number at which the next page starts, if there is one.
    """
    limit = max(1, min(request.limit, limits.AUDIT_PAGE))
    entries: list[people.AuditView] = []
    for offset in range(0, min(len(numbers), limits.AUDIT_LOOKED_AT), BLOCK):
        for number, entry in await _read(ctx, numbers[offset : offset + BLOCK]):
            if _matches(entry, request):
                if len(entries) == limit:
                    return entries, number
                entries.append(_view(number, entry))
    return entries, numbers[limits.AUDIT_LOOKED_AT] if len(numbers) > limits.AUDIT_LOOKED_AT else None


async def _read(ctx: context.RequestContext, numbers: Sequence[int]) -> list[_Found]:
    """Return the audit entries with these numbers, in the order of `numbers`."""
    low, high = min(numbers), max(numbers)
    after = keys.audit(low - 1) if low else b""
    items = (await ctx.store.scan(keys.AUDIT, limit=len(numbers), after=after)).items
    result = [(int(item.key.removeprefix(keys.AUDIT)), records.AUDIT_ENTRY.decode(item.value)) for item in items]
    wanted = [item for item in result if low <= item[0] <= high]
    return wanted if numbers[0] == low else wanted[::-1]


def _matches(entry: records.AuditEntry, request: people.ListAudit) -> bool:
    outcome = name_lists.passes_filter(request.outcome, entry.outcome) or (
        entry.outcome != OK and name_lists.passes_filter(request.outcome, REFUSED)
    )
    request_matches = name_lists.passes_filter(request.who, entry.who) and _is_operation(request.verb, entry.verb)
    return outcome and request_matches and entry.wall >= request.since


def _is_operation(wanted: str, verb: str) -> bool:
    """A whole name selects that operation. Any other text, such as `secrets`, selects all whose names contain it."""
    parts = (one.lower() for one in name_lists.split(wanted) if one and one not in verbs.Verb)
    return name_lists.passes_filter(wanted, verb) or any(one in verb for one in parts)


def _view(number: int, entry: records.AuditEntry) -> people.AuditView:
    plain = {field: getattr(entry, field) for field in msgspec.structs.asdict(entry) if field != "wall"}
    return people.AuditView(number=number, at=entry.wall, **plain)
