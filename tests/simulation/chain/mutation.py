"""Measures the search by the share of the planted bugs that it finds without their stories.

All bugs are planted together, so that one search serves for all of them. A bug counts as found if the steps of a
failure also fail with that bug alone, and pass without it. The search then continues without that bug.
"""

import contextlib
import functools

import msgspec

from tests.simulation.chain import play, scenario, shrink


def find_bugs(searcher, first_seed, bugs):
    """Yield each failure with the bug that causes it, or with an empty name if it needs no bug.

    The replays do not count towards the budget of the search, which must stop at each new failure.
    """
    left = list(bugs)
    while left:
        searcher.bug, known = ",".join(left), set(searcher.progress.findings)
        findings = searcher.run(first_seed).findings
        kind = next((one for one in findings if one not in known), None)
        if kind is None:
            return
        with contextlib.closing(play.Player()) as player:
            bug = shrink.culprit(left, functools.partial(_fails, player, findings[kind].outcome))
        if bug:
            left.remove(bug)
            yield bug, findings.pop(kind)
        elif bug is not None:
            yield bug, findings[kind]


def _fails(player, outcome, bugs):
    one = msgspec.structs.replace(scenario.parse(outcome.scenario), bug=",".join(bugs))
    return player.play(one).promise not in {"", "error"}
