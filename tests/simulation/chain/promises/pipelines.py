"""P4: the exit code of `apply --wait scheduled` is neither better nor worse than the truth."""

from tests.simulation.chain.promises import changes, windows
from tests.simulation.chain.records import BrokenPromiseError


def check_exit(records, request, program, now, *, is_calm):
    """Check a release whose command has just exited. `is_calm` says that nothing else could delay the release."""
    runs = [run for run in records.runs if run.program == program and run.role in request.programs]
    failed = [run for run in runs if run.settings["version"] == request.number and changes.has_failed(records, run)]
    is_calm = is_calm and not records.disturbed(request.at) and not any(one.how == "pause" for one in records.steerings)
    if not is_calm:
        return
    if request.status and not failed:
        raise BrokenPromiseError("P4", f"nothing has failed, but the pipeline exited with {request.status}")
    if request.status == 0 and failed:
        raise BrokenPromiseError("P4", f"{failed[0]} has failed, but the pipeline exited with 0")
    if request.status == 0 and not any(windows.window_of(request, run.site) for run in runs):
        serving = {run.role for run in runs if run.serves(now) and run.settings["version"] == request.number}
        if behind := sorted({run.role for run in runs} - serving):
            raise BrokenPromiseError(
                "P4", f"the pipeline exited with 0 before {behind[0]} ran a release without a window"
            )
