"""What the judge of a rollout in stages looks at, from MIC's picture of the servers."""

import functools
from collections import Counter
from collections.abc import Iterable, Mapping

from coordinator import names
from coordinator.config import expansion
from coordinator.mic.request import context
from coordinator.mic.rollout import judge, staging
from coordinator.mic.state import holds, membership, records
from coordinator.propagation import convergence
from coordinator.propagation.protocol import effective


def early(ctx: context.RequestContext, held: records.Staged) -> tuple[names.ServerId, ...]:
    """The servers that the present target lets run the prepared revision."""
    target = ctx.state.content.target
    prepared = None if target is None else target.content.prepared
    if target is None or prepared is None or prepared.revision != held.version.revision:
        return ()
    asked = ctx.master.convergence.asked
    found = (server for one in held.stages for server in one.servers if server in asked)
    return tuple(s for s in found if effective.is_early(target.content, s, asked[s].site))


def servers(
    ctx: context.RequestContext, wanted: Iterable[names.ServerId]
) -> dict[names.ServerId, judge.Server]:
    """Those of them that the active revision still asks."""
    picture, found = ctx.master.convergence, dict[names.ServerId, judge.Server]()
    for server in wanted:
        item, facts = picture.asked.get(server), picture.facts.get(server)
        if item is None or facts is None:
            continue
        reason = "" if facts.sync is convergence.Sync.CONVERGED else picture.reason(server)
        there = bool(facts.links) and server not in picture.excused
        found[server] = judge.Server(f"{item.name} ({item.site})", str(facts.sync), reason, there)
    return found


def look(ctx: context.RequestContext, held: records.Staged) -> judge.Look:
    """Everything that the judge looks at."""
    found = servers(ctx, (server for one in held.stages for server in one.servers))
    kinds = {kind for some in held.restarts.values() for kind in some}
    up, total = _roles(ctx, kinds) if held.keep else (Counter[str](), Counter[str]())
    return judge.Look(found, up, total, _blocked(ctx, held))


def _blocked(ctx: context.RequestContext, held: records.Staged) -> str:
    """The freeze of everything, or of a site that the rollout has still to reach."""
    current = holds.in_force(ctx.state.holds, ctx.clock.wall(), holds.FREEZE)
    if not current:
        return ""
    asked, running = ctx.master.convergence.asked, frozenset(early(ctx, held))
    ahead = {
        asked[server].site
        for one in held.stages
        for server in one.servers
        if server in asked and server not in running
    }
    for one in current:
        if not one.site or one.site in ahead:
            return f"{f'site {one.site} is' if one.site else 'all changes are'} frozen {holds.told(one)}"
    return ""


def _roles(ctx: context.RequestContext, kinds: set[str]) -> tuple[Counter[str], Counter[str]]:
    """Roles by kind: those that are ready, and all."""
    up, total = Counter[str](), Counter[str]()
    live, facts = membership.by_name(ctx.state.content), ctx.master.convergence.facts
    for server, counts in _placed(ctx.state.expanded).items():
        counted = {kind: counts[kind] for kind in kinds & counts.keys()}
        if counted:
            total.update(counted)
            held = facts.get(live[server].server_id) if server in live else None
            if held is not None and held.sync is convergence.Sync.CONVERGED:
                up.update(counted)
    return up, total


class _ById:
    """Compares by identity, since a document is too large to be hashed at every look."""

    def __init__(self, expanded: expansion.Expanded) -> None:
        self.expanded = expanded

    def __hash__(self) -> int:
        return id(self.expanded)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _ById) and other.expanded is self.expanded


def _placed(expanded: expansion.Expanded) -> Mapping[names.ServerName, Counter[str]]:
    return _counted(_ById(expanded))


@functools.lru_cache(maxsize=1)
def _counted(held: _ById) -> Mapping[names.ServerName, Counter[str]]:
    """By server, its running roles by kind."""
    document = held.expanded.document
    return {
        server: Counter(staging.kind(document, role.name) for role in roles if role.running)
        for server, roles in held.expanded.by_server.items()
    }
