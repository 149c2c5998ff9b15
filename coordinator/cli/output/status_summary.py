"""`tiercast status` on one screen for any size of system: sites that have not converged, the servers that delay them,
for how long and why.

Converged sites are counted, servers without a link are one line, and omitted items are counted. Law: formats an
answer; sends no request, prints nothing.
"""

from collections.abc import Iterable, Iterator, Sequence

import msgspec

from coordinator.apitypes import base, holds
from coordinator.cli.output import printing, rollouts
from coordinator.host import durations

SITES_SHOWN = 20  # with more sites, the converged ones become one line
NAMED = 10  # servers listed below the sites
AWAY_NAMED = 5
SITE_HEAD = ("SITE", "SYNC", "READY", "OTHERS")
SERVER_HEAD = ("SERVER", "SITE", "SYNC", "FOR", "REASON")
_AWAY = frozenset({"pending", "unknown", "maintenance"})
_WORST_FIRST = (
    "stranded", "lost", "failed", "reverted", "stale", "unknown", "pending", "held", "leaving", "applying", "maintenance",
    "converged",
)  # fmt: skip


def away(site: base.SiteView) -> bool:
    """Whether none of the site's servers has a link."""
    return bool(site.counts) and set(site.counts) <= _AWAY


def site_rows(view: base.StatusView, *, every: bool) -> list[tuple[str, str, str, str]]:
    """Worst first; with many sites, converged ones are omitted unless `every` is set."""
    shown = [site for site in view.sites if not away(site)]
    if len(view.sites) > SITES_SHOWN and not every:
        shown = [site for site in shown if site.sync != "converged"]
    return [_site_row(site) for site in sorted(shown, key=_badness)]


def _badness(site: base.SiteView) -> int:
    return _WORST_FIRST.index(site.sync) if site.sync in _WORST_FIRST else 0


def _site_row(site: base.SiteView) -> tuple[str, str, str, str]:
    others = ", ".join(f"{number} {sync}" for sync, number in site.counts.items() if sync != "converged")
    ready, total = site.counts.get("converged", 0), sum(site.counts.values())
    return site.site, site.sync, f"{ready} of {total}", others


def server_rows(view: base.StatusView) -> list[tuple[str, str, str, str, str]]:
    """Reachable servers that are not ready, absent servers of reachable sites, and ready servers with a remark."""
    late = [
        (blocking.server, blocking.site, blocking.sync, durations.written(blocking.since_s), blocking.reason)
        for blocking in _waited(view)[:NAMED]
    ]
    odd = view.remarked[: NAMED - len(late)]
    return late + [(server.server, server.site, server.sync, _span(server), server.reason) for server in odd]


def _waited(view: base.StatusView) -> list[base.Blocking]:
    """Those that run the next revision in its stages come first, and their reasons name it."""
    if view.rollout is None:
        return []
    following, gone = view.next_revision, {site.site for site in view.sites if away(site)}
    early = () if following is None else (_of_revision(following, one) for one in following.blocking)
    return [*early, *view.rollout.blocking, *(one for one in _absent(view) if one.site not in gone)]


def _of_revision(following: base.NextRevision, one: base.Blocking) -> base.Blocking:
    reason = f"revision {following.version.revision}{one.reason and f': {one.reason}'}"
    return msgspec.structs.replace(one, reason=reason)


def _absent(view: base.StatusView) -> tuple[base.Blocking, ...]:
    """Whichever revision they should run."""
    first = () if view.next_revision is None else view.next_revision.absent
    return (*first, *(() if view.rollout is None else view.rollout.absent))


def _span(server: base.ServerView) -> str:
    return "" if server.since_s is None else durations.written(server.since_s)


def remarks(view: base.StatusView, *, every: bool) -> Iterator[str]:
    """One line for each remaining remark."""
    settled = [site for site in view.sites if site.sync == "converged"]
    if len(view.sites) > SITES_SHOWN and settled and not every:
        count = sum(sum(site.counts.values()) for site in settled)
        yield f"converged: {printing.count(len(settled), 'site')}, {printing.count(count, 'server')}"
    if gone := [site for site in view.sites if away(site)]:
        yield f"away: {_few([_gone(view, site) for site in gone])}"
    if len(view.programs) > 1:
        kinds = [f"{name or 'before 0.2.0'} on {number}" for name, number in view.programs.items()]
        yield f"programs: {_few(kinds)}; by name: tiercast servers -o wide"
    if view.staged:
        yield f"revision {view.staged} is let out in stages{_stages(view.next_revision)}: tiercast rollout"
    if view.migration:
        yield "a change in several steps is under way: tiercast migration"
    if view.trial:
        until, number = printing.moment(view.trial.until), view.trial.version.revision
        yield f"revision {number} by {view.trial.author} needs a confirmation until {until}: tiercast confirm"
    yield from hold_lines(view.holds)
    yield from _compatibility(view)
    if view.left_out:
        yield f"and {printing.count(view.left_out, 'server')} more by name: tiercast servers"
    if view.parked:
        yield f"parked: {_few([server.server for server in view.parked])}"
    if view.expelled_count:
        more = view.expelled_count - len(view.expelled)
        once = dict.fromkeys(server.server for server in view.expelled)  # a name may be given again
        text = ", ".join(once) + (f" and {more} before" if more else "")
        yield f"expelled: {text}"


def _stages(following: base.NextRevision | None) -> str:
    """Nothing from a system that does not say it."""
    return "" if following is None else f", {following.state}, {rollouts.numbers(following)}"


def _compatibility(view: base.StatusView) -> Iterator[str]:
    if view.compatibility:
        yield f"compatibility mode {view.compatibility} is on; to review the switch, run `tiercast compat off --dry-run`"


def hold_lines(held: Iterable[holds.Hold]) -> Iterator[str]:
    """`maintenance: n7 until 2026-12-18 18:00:00Z by ann: disk`, and of a freeze the same."""
    for one in held:
        subject = one.server or (f"site {one.site}" if one.site else "everything")
        why = f": {one.message}" if one.message else ""
        yield f"{one.kind}: {subject} until {printing.moment(one.until)} by {one.author}{why}"


def unnamed(view: base.StatusView) -> str:
    """The number of other servers with problems: neither listed nor part of an absent site."""
    counted = [one for one in (view.rollout, view.next_revision) if one is not None]
    late = sum(one.asked - one.ready for one in counted) if view.rollout else 0
    gone = sum(sum(site.counts.values()) for site in view.sites if away(site)) if late else 0
    more = late - gone + view.remarked_count - len(server_rows(view))
    return f"and {more} more: tiercast status --not-converged" if more > 0 else ""


def _gone(view: base.StatusView, site: base.SiteView) -> str:
    """An absent site: `north (3 servers, since 4 m, not enrolled)`; details where all of its servers are listed."""
    total = sum(site.counts.values())
    lines = [printing.count(total, "server")]
    named = [blocking for blocking in _absent(view) if blocking.site == site.site]
    if len(named) == total:
        lines.append(printing.since(min(blocking.since_s for blocking in named)))
        reasons = {blocking.reason for blocking in named}
        lines += reasons if len(reasons) == 1 else ()
    return f"{site.site} ({', '.join(part for part in lines if part)})"


def _few(items: Sequence[str]) -> str:
    more = f", and {len(items) - AWAY_NAMED} more" if len(items) > AWAY_NAMED else ""
    return ", ".join(items[:AWAY_NAMED]) + more
