"""Reports the entries that wait in the store for a consumer: for `describe`, as metrics and as problems."""

import shlex
from collections.abc import Iterator
from typing import NamedTuple

from coordinator.keys.outbox import backlogs, failures, senders
from coordinator.request import context
from tiercast.api import backlog, measurements, problems
from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import topology, upward_keys
from tiercast_core.propagation.outbox import arrivals, messages
from tiercast_core.support import machine_metrics


class _Outbox(NamedTuple):
    prefix: bytes
    owner: upward_keys.Owner
    waiting: backlog.Backlog
    failure: failures.Failure | None


def _outboxes(ctx: context.RequestContext) -> Iterator[_Outbox]:
    if ctx.kv is None or not (keys := ctx.kv.server_keys).stored:
        return
    wall, failed = ctx.clock.wall(), ctx.component(failures.Failures).current(ctx)
    records = ctx.component(senders.Senders).newest_by_name()
    for prefix, (entries, size_bytes) in sorted(keys.stored.items()):
        if (owner := keys.outboxes.owner(prefix)) is None:
            continue
        record, failure = records.get(owner.server, senders.Record(owner.server)), failed.get(prefix)
        since = arrivals.groups_of_newest_entries(record.arrived.get(prefix, ()), entries, record.received or wall)[0][
            0
        ]
        waiting = backlog.Backlog(
            entries,
            max(0, size_bytes - entries * (len(prefix) + messages.ID_BYTES)),
            round(max(0.0, wall - since), 1),
            cause="" if failure is None else f"the consumer fails on {upward_keys.format_key(failure.key)}",
        )
        yield _Outbox(prefix, owner, waiting, failure)


def untaken_backlog(ctx: context.RequestContext, name: names.ServerName) -> backlog.Backlog | None:
    """Return a server's entries in the store, or None if there are none."""
    parts = [one.waiting for one in _outboxes(ctx) if one.owner.server == name]
    return backlog.combine_backlogs(parts) if parts else None


def metrics(ctx: context.RequestContext) -> Iterator[measurements.Family]:
    """Yield the untaken entries of each site that has sent any. A removed server has an empty site."""
    places, records = topology.site_by_server(ctx.state.document), ctx.component(senders.Senders).records
    sites: dict[str, list[backlog.Backlog]] = {
        places[one.name]: [] for one in records.values() if one.cursors and one.name in places
    }
    for one in _outboxes(ctx):
        sites.setdefault(places.get(one.owner.server, ""), []).append(one.waiting)
    totals = [({"site": site}, backlog.combine_backlogs(parts)) for site, parts in sorted(sites.items())]
    return machine_metrics.backlog_families(totals, "site_", "untaken")


def found_problems(ctx: context.RequestContext) -> Iterator[problems.OpenProblem]:
    """Yield a problem for each entry on which a consumer fails, and one for each prefix that nobody seems to take."""
    neglected: dict[str, list[_Outbox]] = {}
    for one in _outboxes(ctx):
        if one.failure is not None:
            yield _failure_problem(one, one.failure)
        elif one.waiting.age_s > backlogs.PROBLEM_S:
            neglected.setdefault(one.owner.template, []).append(one)
    for template, outboxes in neglected.items():
        waiting = backlog.combine_backlogs([one.waiting for one in outboxes])
        name = upward_keys.format_key(template)
        servers = wording.listing(sorted({one.owner.server for one in outboxes}))
        yield problems.OpenProblem(
            f"{problems.OUTBOX}/untaken/{name}",
            problems.OUTBOX,
            problems.WARNING,
            f"the entries of the outbox {name} are not being taken",
            f"the store holds {waiting.summary} of {servers}, the oldest for "
            f"{wording.count(int(waiting.age_s // 60), 'minute')}; check that a consumer runs and keeps up",
            f"tiercast kv get {shlex.quote(upward_keys.format_key(outboxes[0].prefix))} --prefix --limit 10",
        )


def _failure_problem(outbox: _Outbox, failure: failures.Failure) -> problems.OpenProblem:
    key = upward_keys.format_key(failure.key)
    return problems.OpenProblem(
        f"{problems.OUTBOX}/failed/{upward_keys.format_key(outbox.prefix)}",
        problems.OUTBOX,
        problems.WARNING,
        f"the entry {key} holds up the outbox of {outbox.owner.server}",
        f"{failure.cause or 'the consumer has failed'} ({wording.count(failure.attempts, 'attempt')}), and the outbox "
        f"holds {outbox.waiting.summary}; fix the consumer, or save the entry and delete its key",
        f"tiercast kv get {shlex.quote(key)}",
    )
