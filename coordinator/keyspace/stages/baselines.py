"""Records how the programs have behaved before a change, and decides which sites can show whether the change works.

Invariant: a program can make a change go back only for a fault that it did not have with the previous values.
"""

import enum
import itertools
import math
import statistics
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from coordinator.keyspace.stages import metric_vetoes, observations, record, selection
from tiercast.api import readers, staged_changes
from tiercast.common import key_names
from tiercast_core import role
from tiercast_core.propagation.keys import program_hosts

REPEAT_S: Final = 600.0  # two failures within this time are no coincidence
PAUSES: Final = 3.0  # a program that has skipped so many of its usual restarts has stopped restarting
RETURN_S: Final = 10.0  # after a change has gone back, until its sites have the earlier values again
Periods = Sequence[tuple[float, float]]
"""The end and the beginning of each period, in seconds before now."""


class Condition(enum.Enum):
    """The condition of a site whose values would change. The first one that applies counts."""

    FROZEN = "frozen"
    INVALID = "invalid"
    OFFLINE = "offline"
    UNHEALTHY = "not healthy"
    UNREPORTED = "without a reporting program"
    REJECTING = "rejecting"
    RESTLESS = "restarted twice in the last ten minutes"
    OVERRIDING = "overriding a changed key with a variable"
    STARTING = "still starting"
    READY = "ready"


IMPAIRED: Final = Condition.REJECTING, Condition.RESTLESS, Condition.OVERRIDING, Condition.STARTING
"""Such a site can still show that a fix works."""
ABSENT: Final = Condition.FROZEN, Condition.INVALID, Condition.OFFLINE
_FAILING: Final = observations.REPORTING | {readers.FAILED}


class Baseline(NamedTuple):
    """The programs before they get a change. The digests are those of `record.Record`, with their sites."""

    witnesses: list[record.Witness]
    unconfirmed: dict[bytes, str]
    restless: dict[bytes, str]
    crashing: dict[bytes, str]
    roles: dict[bytes, str]
    surviving: dict[bytes, str]
    conditions: dict[str, Condition]
    is_settled: bool
    """Whether no program is about to confirm the previous values."""
    settling: set[str]
    """The sites whose programs are still taking the previous values, or recovering from a change that went back."""
    has_working_program: bool
    """Whether any program that reads the changed values still runs, or is about to."""
    has_failing_program: bool
    ranks: Mapping[str, int]
    """The result of `metric_vetoes.rank_sites`."""

    def rank(self, site: str) -> int:
        return self.ranks.get(site, metric_vetoes.UNKNOWN_RANK)

    def sites(self, *conditions: Condition) -> set[str]:
        return {site for site, one in self.conditions.items() if one in conditions}


def find_failed_changes(earlier: Iterable[staged_changes.Outcome], wall: float) -> Periods:
    """Return the periods of the changes that have not passed. Their failures say nothing about the present values."""
    failed = (one for one in earlier if one.state != staged_changes.PASSED)
    return [(wall - one.ended - RETURN_S, wall - one.started) for one in failed]


def take(
    seen: observations.Observation, folder: str, differences: selection.Differences, failed_changes: Periods = ()
) -> Baseline:
    """Return the baseline of the sites in `differences`."""
    program, process = seen.identify_program, seen.identify_process
    present = [one for one in seen.programs if one.site in differences and not observations.is_job(one)]
    present = [one for one in present if not _has_left_after_failure(one, seen)]
    left_out = {*seen.frozen, *seen.invalid_sites}
    concerned = [one for one in present if one.site not in left_out and reads_change(one, folder, differences)]
    reporting = [one for one in concerned if one.state in observations.REPORTING]
    confirming = {process(one) for one in reporting if one.state == readers.CURRENT}
    recovering = {one for one in concerned if _is_recovering(one, failed_changes)}
    starting = {one for one in reporting if _is_starting(one)} - recovering
    unwell = [one for one in reporting if not (_works(one) or one in starting)]
    unwell = [one for one in unwell if not (one.expires_s and process(one) in confirming)]
    bystanders = (one for one in set(present).difference(concerned) if one.role)
    unconfirmed = {process(one): one.site for one in (*unwell, *bystanders) if one not in recovering}
    faults = [(one, fault) for one in concerned for fault in _find_habits(seen.identify_failures(one), failed_changes)]
    crashing = {program(one): one.site for one, _ in faults}
    # A batch worker that has been crashing ends in the ordinary way again once a change has repaired it.
    faults += [(one, seen.identify_fault(one, cause)) for one, _ in faults for cause in program_hosts.ORDINARY_ENDS]
    restarting = (one for one in concerned if _is_habit(one.failed_ago_s + one.replaced_ago_s, failed_changes))
    restless = {program(one): one.site for one in restarting} | crashing
    trusted = [one for one in concerned if process(one) not in unconfirmed]
    resting = {one for one in trusted if one.state == readers.FAILED and program(one) in crashing}  # between two runs
    absent = recovering | resting | starting
    witnesses = {program(one): one for one in trusted if one.state == readers.CURRENT or one in absent}
    steady = {one.site for digest, one in witnesses.items() if digest not in restless}
    witnesses |= {process(one): one for one in unwell if one.state in observations.REJECTIONS}
    silent = (one for one in concerned if one.role and one.state == readers.SILENT and program(one) not in witnesses)
    unhealthy = *unwell, *silent, *recovering
    found: Mapping[Condition, Collection[str]] = {
        Condition.FROZEN: seen.frozen,
        Condition.INVALID: seen.invalid_sites,
        Condition.OFFLINE: seen.offline_sites,
        Condition.UNHEALTHY: {one.site for one in unhealthy if one.state not in observations.REJECTIONS},
        Condition.UNREPORTED: differences.keys() - {one.site for one in witnesses.values()},
        Condition.REJECTING: {one.site for one in unwell},
        Condition.RESTLESS: differences.keys() - steady,
        Condition.OVERRIDING: {one.site for one in concerned if _overrides_change(one, folder, differences)},
        Condition.STARTING: {one.site for one in starting},
    }
    waiting = [one for one in unwell if one.state == readers.WAITING]
    surviving = {key: one.site for one in unwell if _survives(one) for key in (process(one), program(one))}
    is_complete = not (seen.incomplete or seen.lacks_clients)
    return Baseline(
        [record.Witness(one.site, one.server, observations.format_name(one), key) for key, one in witnesses.items()],
        unconfirmed,
        restless,
        crashing | {fault: one.site for one, fault in faults},
        {program(one): one.site for one in trusted if one.role},
        surviving,
        {site: next((one for one in found if site in found[one]), Condition.READY) for site in differences},
        is_complete and not starting and all(one.postponed for one in waiting),
        {one.site for one in (*waiting, *recovering) if not one.postponed} - set(seen.offline_sites),
        bool(waiting or surviving or witnesses.keys() - unconfirmed.keys()),
        any(one.state in _FAILING for one in concerned),
        metric_vetoes.rank_sites(concerned),
    )


def _works(one: readers.Reader) -> bool:
    return one.state == readers.CURRENT and not (one.role and one.ready_s is None)


def _has_left_after_failure(one: readers.Reader, seen: observations.Observation) -> bool:
    """Recognise a program that has recovered from its last failure, and has then had an orderly end."""
    if one.state != readers.FAILED or one.role or not one.failed_ago_s:
        return False
    process = seen.identify_process(one)
    ends = (own for own in seen.departures if own.end and seen.identify_process(own.program) == process)
    return any(own.program.age_s < min(one.failed_ago_s) for own in ends)


def _survives(one: readers.Reader) -> bool:
    """Recognise a program that has rejected the previous values, and keeps running with older ones."""
    is_running = one.state == readers.CALLBACK_FAILED or (
        one.state == readers.REJECTED and 0 < one.revision < one.rejected
    )
    return is_running and not one.expires_s and not (one.role and one.ready_s is None)


def _is_starting(one: readers.Reader) -> bool:
    """Recognise a role that is known to read the folder, and has shown neither that it works nor that it does not."""
    if one.role_health != role.Health.PROGRESSING or one.ready_s is not None or one.state in observations.REJECTIONS:
        return False
    failures = zip(one.failed_ago_s, itertools.chain(one.failure_causes, itertools.repeat("")), strict=False)
    crashes = sum(age_s <= REPEAT_S and cause != program_hosts.COMPLETED for age_s, cause in failures)
    return crashes < 2 and not one.is_presumed


def reads_change(one: readers.Reader, folder: str, differences: selection.Differences) -> bool:
    """A program that reads only unchanged keys, or ignores the changed ones, proves nothing."""
    changed = [folder + own.name.decode(errors="replace") for own in differences[one.site]]
    keys = [key for key in changed if not key_names.is_type_marker(key)]
    return any(map(one.reads, keys)) if keys and one.uses else any(key.startswith(one.prefix) for key in changed)


def _overrides_change(one: readers.Reader, folder: str, differences: selection.Differences) -> bool:
    keys = {(one.prefix + name).encode() for name, _ in one.overridden or ()}
    return bool(keys) and any(folder.encode() + own.name in keys for own in differences[one.site])


def _is_within(age_s: float, periods: Periods) -> bool:
    return any(low_s <= age_s <= high_s for low_s, high_s in periods)


def _is_recovering(one: readers.Reader, failed_changes: Periods) -> bool:
    """A program that an earlier change has brought down has shown no fault with the present values."""
    is_down = not _works(one) and one.state not in observations.REJECTIONS
    return is_down and _is_within(min(one.failed_ago_s, default=math.nan), failed_changes)


def _find_habits(failures: Sequence[observations.Failure], failed_changes: Periods) -> list[bytes]:
    """Return the faults with which a program fails regularly."""
    ages_s = {one.fault: [other.age_s for other in failures if other.fault == one.fault] for one in failures}
    return [fault for fault, own in ages_s.items() if _is_habit(own, failed_changes)]


def _is_habit(restarted_ago_s: Iterable[float], failed_changes: Periods) -> bool:
    """Recognise a batch worker or a server that recycles its workers, but not a crash loop that has ended."""
    ages_s = sorted(age_s for age_s in restarted_ago_s if age_s <= REPEAT_S and not _is_within(age_s, failed_changes))
    pauses_s = [older_s - newer_s for newer_s, older_s in itertools.pairwise(ages_s)]
    if not pauses_s:
        return False
    upper_quartile_s = sorted(pauses_s)[(len(pauses_s) - 1) * 3 // 4]  # the runs of a batch worker vary in length
    return ages_s[0] <= PAUSES * max(statistics.median(pauses_s), upper_quartile_s)
