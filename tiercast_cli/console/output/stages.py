"""Formats a rollout and its stages."""

from collections.abc import Iterator

from tiercast.api import stages
from tiercast.common import wording
from tiercast_cli.console import session, token_rights
from tiercast_cli.console.output import printing, releases

HEAD = ("STAGE", "STATE", "SERVERS", "UPDATED", "READY", "OFFLINE", "NAMES")
IN_PROGRESS = frozenset({"running", "paused", "stopped"})
_ABOUT_SERVERS = frozenset({"servers", "reconnect", "pilot", "recovery", "turn", "window"})


def headline(view: stages.StagesView) -> str:
    """Return a line such as `running: rollout of revision 43 by ann (new prices), stage 2 of 3`."""
    subject = f"rollout of {wording.revision(view.current_revision or view.version.revision, view.first_revision)}"
    subject += f" for {wording.listing(view.applications)}" if view.applications else ""
    position = f", stage {view.stage} of {len(view.stages)}" if len(view.stages) > 1 and view.state != "done" else ""
    if (steps := view.migration) is not None:
        subject = f"migration {steps.id}" + (f" back to revision {view.base.revision}" if steps.back else "")
        position = f", {steps.done} of {wording.count(steps.total, 'step')} taken{position}"
    message = f" ({view.message})" if view.message else ""
    state = "failed" if view.outcome == "failed" else view.state
    return f"{state}: {subject} by {view.author}{message}{position}"


def progress(view: stages.StagesView) -> str:
    """Return the line that shows a rollout's progress while a command waits for the rollout."""
    stage = view.stages[view.stage - 1]
    counted = [stage] if stage.ready < stage.servers else view.stages[: view.stage]  # an earlier stage may be the cause
    ready, total = sum(one.ready for one in counted), sum(one.servers for one in counted)
    line = f"stage {view.stage} of {len(view.stages)} ({stage.stage}): {ready}/{total} servers ready"
    return "; ".join(filter(None, (line, _reason(view), wording.listing(_downloads(view), 1, separator="; "))))


def _reason(view: stages.StagesView) -> str:
    """Return why the rollout is waiting or has stopped, or an empty string if the reported reason is outdated.

    The reason dates from the coordinator's last decision. It is outdated if the awaited servers have become ready
    since then.
    """
    begun = view.stages[: view.stage]
    is_outdated = view.waiting_for in _ABOUT_SERVERS and all(stage.ready == stage.servers for stage in begun)
    is_outdated |= view.waiting_for == "servers" and all(stage.ready == stage.running for stage in begun)
    return "" if is_outdated else view.reason


def _downloads(view: stages.StagesView) -> list[str]:
    return [f"{site}: {progress}" for site, progress in sorted(view.downloads.items())]


def lines(console: session.Session, view: stages.StagesView) -> list[str]:
    """Format a rollout for `tiercast rollout`: a headline, a table of the stages, further details, and a table of all
    unfinished releases.
    """
    rows = [
        (
            stage.stage,
            "not started" if (view.state, stage.state) == ("aborted", "waiting") else stage.state,
            *map(str, (stage.servers, stage.running, stage.ready, stage.absent)),
            wording.listing(stage.named, len(stage.named), total=stage.servers),
        )
        for stage in view.stages
        if stage.servers or len(view.stages) > 1
    ]
    table = printing.colour_column(console, printing.table(HEAD, rows), 1) if rows else []
    text = [session.clean(headline(view)), *table, *map(session.clean, _details(view))]
    if view.releases:
        text += ("", *releases.table(console, view.releases))
        for one in view.releases:
            halted = releases.halted_lines((one,), view.id)
            text += (session.clean(token_rights.annotate_hint(console, line, one.id)) for line in halted)
    return text


def _details(view: stages.StagesView) -> Iterator[str]:
    if reason := _reason(view):
        yield reason
    yield from _downloads(view)
    if planned := sum(stage.not_installed for stage in view.stages):
        yield f"not installed yet: {wording.count(planned, 'server')}"
    if view.state not in IN_PROGRESS or view.outcome:
        return
    if not view.rollout and view.migration is None:
        yield "the other servers do not run this change yet"
    if view.window:
        yield f"maintenance window: {view.window}, in the time zone of each site"
    if view.auto_revert:
        yield "the change is reverted automatically if a server fails"
    if view.confirmation is not None and view.confirmation.state == "waiting":
        yield f"the change is reverted unless it is confirmed by {printing.format_time(view.confirmation.until)}"


def next_steps_hint(view: stages.StagesView) -> str:
    """Return a hint with the commands that continue or abort a rollout, or an empty string if the rollout needs no
    action.
    """
    own = releases.app_option_text(view.applications)
    which = own or (f" --revision {view.first_revision or view.version.revision}" if view.applications else "")
    can_abort = view.base.revision and not (view.migration and view.migration.back)
    undo = f", or undo the change with `tiercast rollout abort{which}`" if can_abort else ""
    if view.outcome == "failed":
        if undo and view.migration:  # its last step has been taken, so it cannot be aborted any more
            undo = f", or undo the change with `tiercast rollback --to {view.base.revision}`"
        return f"see the causes with `tiercast status{own}`{undo}"
    if view.hint or view.state not in {"stopped", "paused"}:
        return view.hint
    action = "retry" if view.state == "stopped" else "resume"
    return f"continue with `tiercast rollout {action}{which}`{undo}"
