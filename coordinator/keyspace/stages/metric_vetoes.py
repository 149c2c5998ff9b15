"""Decides what the programs' own metrics mean for a staged change.

Every site has an occasional disturbance that passes for a worse run, so among a thousand sites one would often take a
good change back. Invariant: once the change has served requests well elsewhere, a rejection for metrics needs a second
site, or a second replica where all replicas are at one site.
"""

import collections
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from coordinator.keyspace.stages import observations, record
from tiercast.api import readers, request_metrics, staged_changes
from tiercast.common import wording

REASONS: Final = 3  # different causes of unknown metrics that a change lists
_RANKS: Final = {request_metrics.BUSY: 0, request_metrics.LIGHT: 1, request_metrics.IDLE: 3}
UNKNOWN_RANK: Final = 2


def is_suspect(one: readers.Reader) -> bool:
    return bool(one.metrics and one.metrics.is_suspect and one.state == readers.WAITING)


def is_worse(one: readers.Reader) -> bool:
    return bool(one.metrics and one.metrics.is_worse and one.state == readers.REJECTED)


def find_rejections(programs: Sequence[readers.Reader]) -> set[readers.Reader]:
    """Return the processes that reject the change for their metrics, and their replicas that have not tried it."""
    sites = {one.site for one in programs if is_worse(one)}
    untried = (one for one in programs if one.site in sites and one.state == readers.REJECTED and one.awaits_turn)
    return {*filter(is_worse, programs), *untried} if sites else set()


def find_lone_rejections(change: staged_changes.Change, programs: Sequence[readers.Reader]) -> set[readers.Reader]:
    """Like `find_rejections`, unless they are a veto. `programs` must have those of all sites with the change."""
    worse = list(filter(is_worse, programs))
    if len({one.site for one in worse}) != 1:
        return set()
    first, serving = worse[0], filter(_serves_well, programs)
    if first.site == record.CLIENTS or {site for stage in change.stages for site in stage.sites} == {first.site}:
        replicas = (one for one in serving if one.site == first.site and (one.role or one.program == first.program))
        is_lone = len(worse) == 1 and any(observations.find_uptime_s(one) >= change.probation_s for one in replicas)
    else:
        numbers = {site: number for number, stage in enumerate(change.stages) for site in stage.sites}
        own = numbers.get(first.site, 0)
        is_lone = any(numbers.get(one.site, own) < own for one in serving)
    return find_rejections(programs) if is_lone else set()


def _serves_well(one: readers.Reader) -> bool:
    has_traffic = bool(one.metrics and one.metrics.traffic in {request_metrics.LIGHT, request_metrics.BUSY})
    return has_traffic and one.state == readers.CURRENT


def rank_sites(programs: Iterable[readers.Reader]) -> dict[str, int]:
    """Return a low number for a site whose traffic makes it a good pilot. The others have `UNKNOWN_RANK`."""
    ranks: dict[str, int] = {}
    for one in programs:
        if one.metrics:
            rank = _RANKS.get(one.metrics.traffic, UNKNOWN_RANK)
            ranks[one.site] = min(rank, ranks.get(one.site, rank))
    return ranks


def describe_stage(programs: Iterable[readers.Reader]) -> str:
    """Return an addition to the result of a stage whose metrics have shown nothing."""
    found = [one.metrics for one in programs if one.metrics and one.state == readers.CURRENT]
    if found and all(one.traffic == request_metrics.IDLE for one in found):
        return "; the stage saw no request"
    return "; the metrics were not known" if found and all(one.unknown for one in found) else ""


def name_gaps(programs: Iterable[readers.Reader]) -> Iterator[str]:
    """Yield a note for each reason why the metrics of some programs do not speak for the change."""
    unknown, idle, lone = collections.defaultdict[str, set[str]](set), set[str](), set[str]()
    for one in programs:
        if is_worse(one):
            lone.add(observations.describe(one))
        elif one.metrics and one.state == readers.CURRENT:
            if one.metrics.unknown:
                unknown[wording.escape_line_breaks(one.metrics.unknown)].add(observations.describe(one))
            elif one.metrics.traffic == request_metrics.IDLE:
                idle.add(observations.describe(one))
    if lone:
        yield (
            f"the metrics were worse only for {wording.listing(sorted(lone))}, which keeps the earlier values and "
            "tries again later"
        )
    reasons = sorted(unknown)
    for reason in reasons[:REASONS]:
        yield f"the metrics of {wording.listing(sorted(unknown[reason]))} were not known: {reason}"
    if others := set[str]().union(*map(unknown.__getitem__, reasons[REASONS:])):
        yield f"the metrics of {wording.listing(sorted(others))} were not known either"
    if idle:
        yield f"no request was seen by {wording.listing(sorted(idle))}"
