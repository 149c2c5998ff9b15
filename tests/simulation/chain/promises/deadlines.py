"""P6: a change that nobody has confirmed ends at its deadline."""

import math

from tests.simulation.chain.promises import changes
from tests.simulation.chain.records import BrokenPromiseError

LATE_S = 25.0  # to stop the program, and for a server that has just come back to start


def check(records, now):
    requests = records.accepted()
    for request in requests:
        timeout = request.option("confirm")
        if not timeout or request.confirmed_at < math.inf:
            continue
        for run in records.running():
            introduced = [name for name, value in run.settings.items() if value == request.number]
            if not introduced or run.program == "report" or run.stopped_at <= now:
                continue
            later = [one for one in requests if one.number > request.number]
            if any(
                one.kind == "rollback"
                or (
                    changes.value_in(one, run.role, introduced[0]) == request.number
                    and one.kind in {"apply", "rotate"}
                )
                for one in later
            ):
                continue  # the operator has asked for it again
            began = min(
                one.started_at
                for one in records.runs
                if one.disk == run.disk and request.number in one.settings.values()
            )
            is_late = now > began + int(timeout.removesuffix("s")) + LATE_S
            if is_late and not records.disturbed(
                now - LATE_S, server=run.server, ignoring={"cut", "maintenance"}
            ):
                raise BrokenPromiseError(
                    "P6",
                    f"{run} still runs {now - began:.0f} s after an unconfirmed change with --confirm {timeout}",
                )
