"""Finds the folders whose last staged change has failed. A problem leaves out the reason, which can quote a value."""

import shlex
from collections.abc import Iterator

from coordinator.request import context
from tiercast.api import problems, staged_changes
from tiercast.common import limits, wording
from tiercast_core.document import upward_keys

_OUTCOMES = {
    staged_changes.WENT_BACK: "went back",
    staged_changes.STUCK: "has failed, and could not go back",
    staged_changes.REJECTED: "was written, but has failed",
}
CODES = tuple(_OUTCOMES)


def find_problems(ctx: context.RequestContext) -> Iterator[problems.OpenProblem]:
    for folder, stored in sorted(ctx.kv.owned.staged.items()) if ctx.kv is not None else ():
        if (change := stored.change).has_problem:
            name = wording.escape_line_breaks(upward_keys.format_key(folder))
            is_stuck = change.state == staged_changes.STUCK
            outcome = _OUTCOMES.get(change.state, "went back")
            yield problems.OpenProblem(
                f"{problems.SETTINGS}/{wording.shorten(name, limits.DETAIL_CHARACTERS // 2)}:staged",
                problems.SETTINGS,
                problems.CRITICAL if is_stuck else problems.WARNING,
                f"a change of the settings in {name} by {change.author} {outcome}",
                change.cause,
                f"tiercast kv readers {shlex.quote(name)}",
                code=change.state,
            )
