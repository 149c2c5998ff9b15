"""Records how the programs have behaved before a change, and decides which sites can show whether the change works.

Invariant: a program can make a change go back only for a fault that it did not have with the previous values.
"""

import enum
import itertools
import statistics
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from coordinator.mic.keyspace.stages import observations, record, selection
from tiercast.api import readers, staged_changes

REPEAT_S: Final = 600.0  # two failures within this time are no coincidence
PAUSES: Final = 3.0  # a program that has skipped so many of its usual restarts has stopped restarting
RETURN_S: Final = 10.0  # after a change has gone back, until its sites have the earlier values again


class Condition(enum.Enum):
    """The condition of a site whose values would change. The first one that applies counts."""

    FROZEN = "frozen"
    INVALID = "invalid"
    OFFLINE = "offline"
    UNHEALTHY = "not healthy"
    UNREPORTED = "without a reporting program"
    REJECTING = "rejecting"
    RESTLESS = "restarted twice in the last ten minutes"
    READY = "ready"


IMPAIRED: Final = Condition.REJECTING, Condition.RESTLESS
"""Such a site can still show that a fix works."""


class Baseline(NamedTuple):
    """The programs before they get a change. The digests are those of `record.Record`, with their sites."""

    witnesses: list[record.Witness]
    unconfirmed: dict[bytes, str]
    restless: dict[bytes, str]
    roles: dict[bytes, str]
    conditions: dict[str, Condition]
    is_settled: bool
    """Whether no program is about to confirm the previous values."""

    def sites(self, *conditions: Condition) -> set[str]:
        return {site for site, one in self.conditions.items() if one in conditions}


def find_failed_changes(earlier: Iterable[staged_changes.Outcome], wall: float) -> list[tuple[float, float]]:
    """Return the periods of the changes that have not passed, as times before `wall`. Their failures are no habit."""
    failed = (one for one in earlier if one.state != staged_changes.PASSED)
    return [(wall - one.ended - RETURN_S, wall - one.started) for one in failed]


def take(
    seen: observations.Observation,
    folder: str,
    differences: selection.Differences,
    failed_changes: Sequence[tuple[float, float]] = (),
) -> Baseline:
    """Return the baseline of the sites in `differences`."""
    present = [one for one in seen.programs if one.site in differences and not observations.is_job(one)]
    is_left_out = {*seen.frozen, *seen.invalid_sites}.__contains__
    concerned = [one for one in present if not is_left_out(one.site) and _reads_change(one, folder, differences)]
    reporting = [one for one in concerned if one.state in observations.REPORTING]
    confirming = {seen.identify_process(one) for one in reporting if one.state == readers.CURRENT}
    running = [one for one in reporting if not (one.expires_s and seen.identify_process(one) in confirming)]
    unwell = [one for one in running if one.state != readers.CURRENT or (one.role and one.ready_s is None)]
    bystanders = [one for one in set(present).difference(concerned) if one.role]
    unconfirmed = {seen.identify_process(one): one.site for one in (*unwell, *bystanders)}
    restless = {seen.identify_program(one): one.site for one in concerned if _restarts_often(one, failed_changes)}
    trusted = [one for one in concerned if seen.identify_process(one) not in unconfirmed]
    witnesses = {seen.identify_program(one): one for one in trusted if one.state == readers.CURRENT}
    steady = {one.site for digest, one in witnesses.items() if digest not in restless}
    witnesses |= {seen.identify_process(one): one for one in unwell if one.state in observations.REJECTIONS}
    silent = (one for one in concerned if one.role and one.state == readers.SILENT)
    found: Mapping[Condition, Collection[str]] = {
        Condition.FROZEN: seen.frozen,
        Condition.INVALID: seen.invalid_sites,
        Condition.OFFLINE: seen.offline_sites,
        Condition.UNHEALTHY: {one.site for one in unwell if one.state not in observations.REJECTIONS}
        | {one.site for one in silent if seen.identify_program(one) not in witnesses},
        Condition.UNREPORTED: differences.keys() - {one.site for one in witnesses.values()},
        Condition.REJECTING: {one.site for one in unwell},
        Condition.RESTLESS: differences.keys() - steady,
    }
    return Baseline(
        [record.Witness(one.site, one.server, observations.format_name(one), key) for key, one in witnesses.items()],
        unconfirmed,
        restless,
        {seen.identify_program(one): one.site for one in trusted if one.role},
        {site: next((one for one in found if site in found[one]), Condition.READY) for site in differences},
        not (seen.incomplete or seen.lacks_clients)
        and all(one.state != readers.WAITING or one.postponed for one in unwell),
    )


def _reads_change(one: readers.Reader, folder: str, differences: selection.Differences) -> bool:
    """A program that reads only unchanged keys proves nothing."""
    return any((folder.encode() + own.name).startswith(one.prefix.encode()) for own in differences[one.site])


def _restarts_often(one: readers.Reader, failed_changes: Sequence[tuple[float, float]]) -> bool:
    """Recognise a batch worker or a server that recycles its workers, but not a crash loop that has ended."""
    recent = (age_s for age_s in (*one.failed_ago_s, *one.replaced_ago_s) if age_s <= REPEAT_S)
    ages_s = sorted(age_s for age_s in recent if not any(low <= age_s <= high for low, high in failed_changes))
    pauses_s = [older_s - newer_s for newer_s, older_s in itertools.pairwise(ages_s)]
    return bool(pauses_s) and ages_s[0] <= PAUSES * statistics.median(pauses_s)
