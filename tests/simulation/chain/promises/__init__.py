"""Checks the promises of docs/reference/promises.md against the records.

The checker imports nothing from the product. It may excuse a case only if that page names the case as a limit, and
calls `Records.excuse` to count the case. A check that has to believe a command's output reads it with
`Request.announces`, which counts an exemption too.
"""

from tests.simulation.chain.promises import (
    addresses,
    applications,
    calls,
    customers,
    data,
    deadlines,
    delays,
    forecasts,
    freezes,
    releases,
    removals,
    replacements,
    restarts,
    service,
    stages,
    windows,
)
from tests.simulation.chain.records import BrokenPromiseError


class Checker:
    def __init__(self, records):
        self._records = records
        self._undecided = []

    def started(self, run):
        self._check_or_postpone(self._check_start, run)

    def stopped(self, run):
        self._check_or_postpone(self._check_stop, run)

    def answered(self, request):
        """Note the response to a request, and repeat the checks that have waited for it."""
        applications.note_result(self._records, request)
        while self._undecided:
            check, run = self._undecided.pop(0)
            check(run)

    def _check_or_postpone(self, check, run):
        """Only the response shows which applications `--replace` concerns, and a server can act before it arrives."""
        try:
            check(run)
        except BrokenPromiseError:
            if not any(one.status is None and "--replace" in one.words for one in self._records.requests[-1:]):
                raise
            self._undecided.append((check, run))

    def _check_start(self, run):
        own = applications.view(self._records, run.program)
        restarts.check_start(own, run)
        before = run.previous or replacements.run_on_old_machine(own, run)
        if before is not None and removals.is_added_again(self._records, before, run):
            run.previous = None
            stages.check_overtaking(own, run)
            return
        windows.check_start(own, run)
        freezes.check_start(own, run)
        stages.check_start(own, run)
        stages.check_overtaking(own, run)
        releases.check_start(own, run)
        replacements.check_start(own, run)

    def _check_stop(self, run):
        restarts.check_stop(applications.view(self._records, run.program), run)

    def activated(self, run, writes, now):
        data.check_activation(self._records, run, writes, now)

    def check_now(self, now):
        deadlines.check(self._records, now)
        service.check(self._records, now)
        service.check_failover(self._records, now)
        addresses.check(self._records, now)
        customers.check(self._records, now)

    def rested(self, sight, now, wall):
        """Check the promises that need the output of the commands so far. `sight` is what the operator has
        just seen.
        """
        for own in applications.views(self._records):
            releases.check_identity(own, sight.rollout, now)
            releases.check_fixes(own, now)
        releases.check_blame(self._records, sight.rollout)
        calls.check(self._records, sight.servers, sight.rollout, now)
        delays.check(self._records, now, wall)
        for own in applications.by_forecasts(self._records):
            forecasts.check_stops(own)
            customers.check_stops(own)

    def finished(self, now):
        for own in applications.by_forecasts(self._records):
            forecasts.check(own, now)
            customers.check_stops(own)

    def everything_serves(self, now):
        return not service.missing(self._records, self._records.accepted()[-1], now)
