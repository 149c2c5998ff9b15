"""Tells what the coordinator knows about the servers' undelivered entries, and how old their reported keys are.

A server tells its backlog in each batch. The facts about its machine contain the backlog too, which matters if the
server cannot deliver at all.
"""

from collections.abc import Container, Iterable, Iterator

import msgspec

from coordinator.keys.outbox import senders
from coordinator.request import context, server_requests
from coordinator.state import machine_table, membership
from tiercast import errors
from tiercast.api import backlog, kv, measurements
from tiercast.common import durations, wording
from tiercast_core import names
from tiercast_core.document import model, topology
from tiercast_core.document.changes import transition
from tiercast_core.propagation import operations
from tiercast_core.support import machine_metrics

RULE = "outbox"
PROBLEM_S = 900.0  # a branch that returns after a day delivers its receipts in less
ASK_S = 3.0  # for a server that takes longer, the last known backlog counts
RECEIPT_S = 30.0  # facts from this long after a commit may still count entries whose receipt was on its way
_REMOVED = "a server delivers nothing while the document does not list it"


def of_server(ctx: context.RequestContext, server: names.ServerId) -> backlog.Backlog | None:
    """Return the last known backlog with its present age, or None if the server is not known to have an outbox."""
    record = ctx.component(senders.Senders).records.get(server)
    reading = ctx.component(machine_table.MachineFactsTable).readings.get(server)
    known, at = (record.remaining, record.received) if record is not None and record.received else (None, 0.0)
    expects_receipt = known is not None and not known.entries and server in ctx.convergence.targets
    margin_s = RECEIPT_S if expects_receipt else 0.0
    if reading is not None and reading.outbox is not None and reading.received > at + margin_s:
        known, at = reading.outbox, reading.received
    if known is None or not known.entries:
        return known
    return msgspec.structs.replace(known, age_s=round(known.age_s + max(0.0, ctx.clock.wall() - at), 1))


def is_online(ctx: context.RequestContext, server: names.ServerId) -> bool:
    """Return whether a server is connected. A backlog grows while its server is not, and so cannot be known."""
    facts = ctx.convergence.facts.get(server)
    return bool(facts and facts.links) or (facts is None and ctx.master.sightings.route_to(server) is not None)


def current_backlog(ctx: context.RequestContext, server: names.ServerId) -> backlog.Backlog | None:
    """Like `of_server`, but mark the backlog as unknown if the server is offline."""
    return of_server(ctx, server) if is_online(ctx, server) else unreachable_server_backlog(ctx, server)


def unreachable_server_backlog(ctx: context.RequestContext, server: names.ServerId) -> backlog.Backlog | None:
    """Return the backlog of a server that cannot be queried, or None if it can have none. A server may have sent its
    very first entries since the last contact.
    """
    known = of_server(ctx, server)
    has_outboxes = ctx.kv is not None and bool(ctx.kv.server_keys.delivered)
    if known is None and not (has_outboxes and membership.is_enrolled(server)):
        return None
    return msgspec.structs.replace(known or backlog.Backlog(), is_unknown=True)


def warning(ctx: context.RequestContext, server: names.ServerId, name: names.ServerName) -> str:
    """Describe a server's backlog, or return an empty string if it is known to have none."""
    return _describe(name, current_backlog(ctx, server))


async def query_and_describe_backlog(
    ctx: context.RequestContext, server: names.ServerId, name: names.ServerName
) -> str:
    """Like `warning`, but query the server. A server that is not in the document reports its backlog only on
    request.
    """
    facts = (await ctx.servers.call_each(operations.MACHINE, {server: (server, None)}, ASK_S))[server]
    if isinstance(facts, server_requests.Failure):
        return _describe(name, unreachable_server_backlog(ctx, server))
    return _describe(name, facts.outbox)


def _describe(name: names.ServerName, known: backlog.Backlog | None) -> str:
    if known is None or not known.entries:
        return f"{name} {backlog.UNKNOWN}" if known is not None and known.is_unknown else ""
    amount = f"at least {known.summary}" if known.is_unknown else known.summary
    return f"{name} has not delivered {amount} from its outbox, the oldest for {durations.format_duration(known.age_s)}"


def removal_warnings(ctx: context.RequestContext, document: model.Document) -> list[transition.RuleWarning]:
    """Warn if a new document removes servers that have or may have a backlog."""
    found = _removed_backlogs(ctx, document)
    message = f"{wording.listing(found.values(), separator='; ')}; {_REMOVED}, so the removal needs `--strand`"
    return [transition.RuleWarning(RULE, message)] if found else []


def check_removals(ctx: context.RequestContext, document: model.Document, stranded: Container[str]) -> None:
    """Raise `RefusedError` if a new document removes a server that has or may have a backlog, and is not `stranded`."""
    if found := {name: text for name, text in _removed_backlogs(ctx, document).items() if name not in stranded}:
        raise errors.RefusedError(
            f"{wording.listing(found.values(), separator='; ')}; {_REMOVED}",
            hint="wait until everything is delivered, or expel a lost server with `tiercast server expel`; to leave "
            f"the entries where they are, add `--strand {','.join(found)}`",
        )


def _removed_backlogs(ctx: context.RequestContext, document: model.Document) -> dict[names.ServerName, str]:
    remaining = topology.site_by_server(document)
    return {
        item.name: text
        for server, item in ctx.convergence.targets.items()
        if not item.leaving and item.name not in remaining and (text := warning(ctx, server, item.name))
    }


def metrics(ctx: context.RequestContext) -> Iterator[measurements.Family]:
    """Yield the backlogs of the sites that use an outbox."""
    sites: dict[str, list[backlog.Backlog]] = {}
    for server, item in ctx.convergence.targets.items():
        if (known := of_server(ctx, server)) is not None:
            sites.setdefault(item.site, []).append(known)
    return machine_metrics.backlog_families(
        [({"site": site}, backlog.combine_backlogs(parts)) for site, parts in sites.items()], "site_"
    )


def reporters(ctx: context.RequestContext, keys: Iterable[bytes]) -> tuple[kv.Reporter, ...]:
    """Describe the servers that have reported any of these keys."""
    if ctx.kv is None or not ctx.kv.server_keys.reporters:
        return ()
    servers = sorted(filter(None, set(map(ctx.kv.server_keys.reporter, keys))))
    members = membership.by_name(ctx.state.content) if servers else {}
    return tuple(_reporter(ctx, name, members[name].server_id if name in members else None) for name in servers)


def _reporter(ctx: context.RequestContext, name: names.ServerName, server: names.ServerId | None) -> kv.Reporter:
    records, wall = ctx.component(senders.Senders).records, ctx.clock.wall()
    own = records.get(server) if server else None
    reported = (own and own.reported) or max(
        (one.reported for one in records.values() if one.name == name), default=0.0
    )
    received_s = round(max(0.0, wall - reported), 1) if reported else None
    facts = ctx.convergence.facts.get(server) if server else None
    if facts is None or own is None or not own.reported:  # the values are from an earlier machine
        return kv.Reporter(server=name, online=False, age_s=received_s, received_s=received_s)
    offline_s = 0.0 if facts.links else round(max(0.0, ctx.clock.monotonic() - facts.since), 1)
    return kv.Reporter(server=name, online=bool(facts.links), age_s=offline_s, received_s=received_s)
