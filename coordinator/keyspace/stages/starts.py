"""Decides when a stage begins, and with which sites and witnesses. All times are monotonic.

Suppose that the pilot `ber` has passed the first stage, and that the second stage has `par` and `rom`:

- While the till at `ber` is suspect, the stage waits. If the till fails again, the change goes back.
- If `rom` is offline, the stage waits for `verdicts.OFFLINE_S`, and then goes on without it. The last stage gets `rom`.
- If `rom` is not healthy, the same happens after `SETTLE_S`.
- If neither `par` nor `rom` is healthy, the stage times out after `verdicts.GRACE_S`.

The first stage needs all its sites or their replacements, because each may be the only one that tries a value.
"""

from typing import Final

import msgspec

from coordinator.keyspace.stages import baselines, observations, record, replacements, selection, verdicts
from tiercast.common import wording

SETTLE_S: Final = 35.0  # for the programs to confirm the previous values; after a failover, they need 30 s
_READY: Final = baselines.Condition.READY


class StageStart:
    """Follows a stage whose sites do not have the change yet."""

    def __init__(self, stored: record.Record, differences: selection.Differences, now: float, wall: float) -> None:
        change = stored.change
        self._record, self._began_at, self._evaluator = stored, now, verdicts.StageEvaluator(stored, now, wall)
        sites = *change.stages[change.stage - 1].sites, *[record.CLIENTS] * change.is_in_last_stage
        self._differences = {site: differences.get(site, frozenset()) for site in sites}
        self._absence_due_at = now

    def observe(self, seen: observations.Observation, now: float, wall: float) -> verdicts.Verdict | record.Record:
        """Return a verdict that does not pass, or the record with which the stage is to be delivered."""
        change, earlier = self._record.change, self._evaluator.observe(seen, now)
        if seen.is_system_frozen and earlier.kind is not verdicts.Kind.FAIL:
            self._began_at, self._evaluator = now, verdicts.StageEvaluator(self._record, now, wall)
            return verdicts.Verdict(verdicts.Kind.WAIT, "the end of the freeze")
        if earlier.kind is not verdicts.Kind.PASS:
            return earlier
        returning = replacements.find_returning(self._record, seen, self._differences.keys() - set(seen.offline_sites))
        if returning and now - self._began_at < replacements.RETURN_S:
            names = wording.listing(sorted(set(map(observations.describe, returning))))
            return verdicts.Verdict(verdicts.Kind.WAIT, f"the return of {names} from the replaced change")
        failed_changes = baselines.find_failed_changes(change.earlier, wall)
        baseline = baselines.take(seen, change.prefix, self._differences, failed_changes)
        ready = (change.stage > 1 and baseline.sites(_READY)) or baseline.sites(_READY, *baselines.IMPAIRED)
        unready, waited_s = set() if change.is_in_last_stage else self._differences.keys() - ready, now - self._began_at
        is_blocked = bool(unready) and (change.stage == 1 or not ready)
        offline = unready.intersection(seen.offline_sites) if waited_s >= verdicts.OFFLINE_S else ()
        sites = wording.listing(f"{site} ({baseline.conditions[site].value})" for site in sorted(unready))
        text = f"healthy programs at {sites}" if unready else "the programs' reports"
        if is_blocked and waited_s >= verdicts.GRACE_S:
            return verdicts.Verdict(verdicts.Kind.TIME_OUT, f"timed out waiting for {text}")
        if offline and not seen.collecting_s and now >= self._absence_due_at:
            self._absence_due_at = now + verdicts.OFFLINE_S
            return verdicts.Verdict(verdicts.Kind.ABSENT, text, sites=tuple(sorted(offline)))
        if is_blocked or (waited_s < SETTLE_S and (unready or not baseline.is_settled)):
            return verdicts.Verdict(verdicts.Kind.WAIT, text)
        return add_baseline(self._record, baseline, unready, wall)


def add_baseline(own: record.Record, baseline: baselines.Baseline, unready: set[str], wall: float) -> record.Record:
    """Add the witnesses of the current stage, and move its sites that cannot prove anything to the last stage."""

    def digests(sites: dict[bytes, str]) -> list[bytes]:
        return sorted(digest for digest, site in sites.items() if site not in unready)

    stages, left, replace = list(own.change.stages), dict(own.change.left_for_last), msgspec.structs.replace
    stage = stages[index := own.change.stage - 1]
    stages[index] = replace(stage, sites=tuple(site for site in stage.sites if site not in unready), delivered=wall)
    if unready:
        stages[-1] = replace(stages[-1], sites=tuple(sorted({*stages[-1].sites, *unready})))
        left[verdicts.NOT_READY] = tuple(sorted({*left.get(verdicts.NOT_READY, ()), *unready}))
    return replace(
        own.with_change(stages=tuple(stages), left_for_last=left),
        witnesses=(*own.witnesses, *(one for one in baseline.witnesses if one.site not in unready)),
        unconfirmed=(*own.unconfirmed, *digests(baseline.unconfirmed)),
        restless=(*own.restless, *digests(baseline.restless)),
        crashing=(*own.crashing, *digests(baseline.crashing)),
        surviving=(*own.surviving, *digests(baseline.surviving)),
        roles=(*own.roles, *digests(baseline.roles)),
    )
