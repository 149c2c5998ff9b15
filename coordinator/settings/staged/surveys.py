"""Asks the programs that a staged change concerns."""

from collections.abc import Collection
from typing import NamedTuple

from coordinator.keys import followers
from coordinator.keyspace.sites import evaluation
from coordinator.keyspace.stages import observations, record, selection
from coordinator.request import context
from coordinator.settings import client_turns, server_readers, site_readers
from coordinator.state import holds, membership
from tiercast.api import readers
from tiercast.common import key_names
from tiercast_core import names
from tiercast_core.document import expansion, published_keys, replica_sets
from tiercast_core.propagation.keys import reader_table, trials
from tiercast_core.support import long_work


class Question(NamedTuple):
    """Compares the programs at some sites with the keys at a revision or later."""

    folder: str
    revision: int
    sites: Collection[str]
    wait_s: float = 0.0
    includes_clients: bool = False
    canary_s: float = 0.0
    """Tells the servers that a change is running; see `reader_table.Query`."""


def _find_freezes(ctx: context.RequestContext) -> set[str]:
    """Return the frozen sites. An empty name stands for the whole system."""
    return {one.site for one in holds.unexpired_holds(ctx.state.holds, ctx.clock.wall(), holds.FREEZE)}


def is_system_frozen(ctx: context.RequestContext) -> bool:
    return "" in _find_freezes(ctx)


async def observe(ctx: context.RequestContext, question: Question) -> observations.Observation:
    requested_at = ctx.clock.monotonic()
    survey = server_readers.Survey(ctx, question.folder, question.revision, set(map(names.SiteName, question.sites)))
    survey.canary_s = question.canary_s
    await survey.run(requested_at + question.wait_s, server_readers.ROUND_S)
    summary, stopped, rescued = survey.summary(), survey.stopped_servers(), survey.rescued_servers()
    offline = {*summary.offline_servers, *stopped, *(one for one, cause in rescued.items() if cause != trials.RETEST)}
    programs = [one for one in survey.programs(with_ended=True) if one.server not in offline]
    departures = list(survey.departures())
    if question.includes_clients:
        departures += ctx.component(followers.Reports).table.find_departures(question.folder, ctx.clock.monotonic())
        programs += await _list_clients(ctx, question.folder, question.revision)
    assert ctx.kv is not None, "the leader always has a keyspace"
    joined = {one.site for server, one in survey.servers.items() if membership.is_enrolled(server)}
    is_reconnecting = bool(summary.waiting_servers) and not ctx.settled
    return observations.Observation(
        requested_at,
        programs,
        offline=offline,
        incomplete=[one for one in survey.incomplete_servers() if one not in offline],
        frozen=set(ctx.state.document.sites) if is_system_frozen(ctx) else _find_freezes(ctx),
        is_system_frozen=is_system_frozen(ctx),
        lacks_clients=question.includes_clients and followers.collecting_s(ctx) > 0,
        offline_sites=_find_sites_without(ctx, question.folder, question.sites, offline.union(summary.waiting_servers)),
        invalid_sites=ctx.kv.owned.table_of(question.folder.encode()).invalid_sites,
        roles={
            (server.name, one.name): observations.Role(
                one.identity,
                replica_sets.max_postponement_s(one),
                replica_sets.name_of(ctx.state.expanded, one),
                _takes_settings(one),
            )
            for server in survey.servers.values()
            for one in ctx.state.expanded.by_server.get(server.name, ())
            if one.enabled
        },
        collecting_s=max(summary.collecting_s, server_readers.ROUND_S * is_reconnecting),
        ended_clients=client_turns.find_ended(ctx, question.folder) if question.includes_clients else (),
        stopped=set(stopped),
        departures=departures,
        rescued=rescued,
        settled_sites=survey.settled_sites(),
        serverless_sites=set(question.sites) - joined,
    )


def find_offline_sites(ctx: context.RequestContext, folder: str, sites: Collection[str]) -> set[str]:
    """Like `Observation.offline_sites`, but from the servers' connections alone."""
    offline = server_readers.Survey(ctx, folder, 0, set(map(names.SiteName, sites))).summary().offline_servers
    return _find_sites_without(ctx, folder, sites, set(offline))


def _find_sites_without(ctx: context.RequestContext, folder: str, sites: Collection[str], absent: set[str]) -> set[str]:
    """A machine without readers, such as one in the back office, may be off."""
    sites, last_listings = set(sites), ctx.component(server_readers.LastListings)
    servers = {server: one for server, one in ctx.convergence.targets.items() if one.site in sites}
    lacking = sites - {one.site for one in servers.values() if one.name not in absent}
    for server, one in servers.items():
        if one.name in absent:
            roles = (placed for placed in ctx.state.expanded.by_server.get(one.name, ()) if placed.enabled)
            folders = [*last_listings.get(server, ()), *(own for placed in roles for own in _list_prefixes(placed))]
            lacking |= {one.site} if any(reader_table.overlap(own, folder) for own in folders) else set()
    return lacking


def has_settings_role(ctx: context.RequestContext, folder: str, sites: Collection[str]) -> bool:
    """Return whether a role at one of these sites takes its settings from a folder."""
    servers = (one.name for one in ctx.convergence.targets.values() if one.site in sites)
    roles = (one for name in servers for one in ctx.state.expanded.by_server.get(name, ()) if one.enabled)
    return any(reader_table.overlap(_list_prefixes(one)[0], folder) for one in roles if _takes_settings(one))


def _takes_settings(placed: expansion.PlacedRole) -> bool:
    return placed.type == "process" and bool(placed.params.get("settings"))


def _list_prefixes(placed: expansion.PlacedRole) -> list[str]:
    """Return the prefixes that a role reads according to its parameters."""
    params = placed.params if placed.type == "process" else {}
    taken = [key_names.absolute(params["settings"]).removesuffix("/") + "/"] if params.get("settings") else []
    return taken + [published_keys.absolute_key(one).decode() for one in params.get("keys", ())]


async def _list_clients(ctx: context.RequestContext, folder: str, revision: int) -> list[readers.Reader]:
    table, folders = ctx.component(followers.Reports).table, {}
    for name in table.folders(folder):
        folders[name] = reader_table.summarize((await ctx.store.scan(name.encode())).items, revision)
    table.expire(now := ctx.clock.monotonic())
    found = [one for one in table.find(folders, now) if not site_readers.misses_own_values(ctx, one.entry.ack)]
    table.expect((one.entry for one in found), now)
    return [*(one.describe(now) for one in found), *table.find_ended(folder, now)]


def list_site_clients(ctx: context.RequestContext, folder: str) -> list[readers.Reader]:
    """Return the coordinator's running clients that need their site's values, whichever keys they have."""
    table, now = ctx.component(followers.Reports).table, ctx.clock.monotonic()
    anything = dict.fromkeys(table.folders(folder), reader_table.FolderSummary(0, 0, 0))
    found = (one for one in table.find(anything, now) if one.entry.ack.needs_site)
    return [one.describe(now) for one in found if not (one.entry.connection and one.entry.connection.has_ended)]


async def find_differences(outcome: evaluation.Outcome) -> selection.Differences:
    """Return the changes at each site, and those of the base under `record.CLIENTS`."""
    sites, before, after = (
        outcome.audience.sites if outcome.audience.is_published else {},
        outcome.before,
        outcome.after,
    )
    changed = {name for name, _ in before.base.values.items() ^ after.base.values.items()}
    base = frozenset(selection.Difference(name, after.base.values.get(name), "") for name in changed)
    return {record.CLIENTS: base, **await long_work.run(selection.find_differences, sites, before, after)}
