"""Formats a role for `tiercast describe`: its state, its restarts and the last exits of its program."""

from collections.abc import Iterator

from tiercast.api import base, job_messages, jobs, program_messages, programs, views
from tiercast.common import durations
from tiercast_cli.console import session
from tiercast_cli.console.output import condition_text, printing

SHOWN = 5
WHY = {
    "crash": "crash",
    "change": "its parameters changed",
    "failover": "the active instance changed or lost its lease",
    "probe": "its probe failed",
    "request": "a restart was requested",
    "stop": "it was stopped",
    "done": "it finished",
    "lost": "its worker process or machine went down",
}


def describe(console: session.Session, view: programs.RoleDescribed) -> Iterator[str]:
    """Yield the lines that describe a role, with control characters removed."""
    state = view.state
    if state is None:
        health, detail = "offline" if view.offline else "unknown", view.reason
    else:
        problem = ": ".join(part for part in (state.code, state.detail) if part)
        health, detail = state_of(state), "; ".join(filter(None, (problem, failed_run(state))))
    health = health if view.enabled else "disabled"
    yield f"{session.clean(view.role)}  {console.coloured(health)}" + (f"  {session.clean(detail)}" if detail else "")
    facts = {
        "type": view.type,
        "server": f"{view.server} ({view.site})" if view.server else "-",
        "node": view.node or "-",
        "revision": f"{state.revision or '-'} ({state.level})" if state is not None else "-",
    }
    facts |= {"state": ", ".join(filter(None, condition_text.cells(view)))} if view.presence else {}
    if view.began or view.exits:
        facts["running"] = f"since {printing.format_time(view.began)}" if view.began else "no"
        facts["restarts"] = restarts(view)
    facts |= {"memory": view.memory_limit} if view.memory_limit else {}
    if view.job:
        facts |= _job_facts(view.job)
    if view.instances:
        facts["peers"] = ", ".join(f"{one.role} on {one.server} {one.does}" for one in view.instances)
    if view.group is not None:
        facts["group"] = f"{view.group.group}: {view.group.label}" + (view.group.reason and f" ({view.group.reason})")
        facts["voters"] = view.group.voter_names
    if view.waits and (view.group is None or view.waits != view.group.reason):
        facts["waits"] = view.waits
    yield from (f"  {name + ':':<10}{session.clean(value)}" for name, value in facts.items())
    if view.runs:
        yield ""
        yield "last runs:"
        yield from (
            f"  {printing.format_time(run.started)}  {_format_job_run(console, run)}" for run in view.runs[:SHOWN]
        )
    if view.exits:
        yield ""
        yield "last exits:"
    for one in view.exits[:SHOWN]:
        yield f"  {printing.format_time(one.at)}  {session.clean(format_exit(one))}"
        yield from (f"      {session.clean(line)}" for line in one.said)


def _job_facts(job: jobs.JobRow) -> dict[str, str]:
    facts = {
        "schedule": job.schedule or "on request",
        "success": printing.format_time(job.last_success) if job.last_success else "never" if job.reported else "",
        "next run": printing.format_time(job.next_run) if job.next_run else "",
        "queued": ", ".join(f"by {run.author} until {printing.format_time(run.until)}" for run in job.queued),
    }
    return {name: value for name, value in facts.items() if value}


def _format_job_run(console: session.Session, run: job_messages.Run) -> str:
    after = f" after {durations.format_duration(run.duration_s)}" if run.duration_s else ""
    detail = f": {run.detail}" if run.detail else ""
    return console.coloured(session.clean(run.result)) + session.clean(f"{after} ({run.trigger}){detail}")


def failed_run(role: base.RoleView | views.RoleRow) -> str:
    """Describe the last run of a job if that run did not succeed. Otherwise, return an empty string."""
    run = role.failed_run
    return f"its last run did not succeed: {run.detail or run.result}" if run else ""


def detail_of(role: base.RoleView) -> str:
    """Return the text that explains the state of a role."""
    return "; ".join(filter(None, (role.detail, failed_run(role))))


def state_of(role: base.RoleView) -> str:
    """Return the state to display for a role: `refused` if the role has rejected its parameters, as in `tiercast
    roles`, `failed` for a job whose last run did not succeed, and the role's health otherwise.
    """
    if role.failed_run and role.health == "healthy":
        return "failed"
    return "refused" if role.refused else role.health


def restarts(view: programs.RoleDescribed) -> str:
    """Format the restarts by cause, as in `3 (2 crash, 1 change)`."""
    each = ", ".join(f"{count} {cause}" for cause, count in sorted(view.restarts.items()))
    return f"{sum(view.restarts.values())} ({each})" if each else "0"


def format_exit(one: program_messages.Exit) -> str:
    """Describe how a role's program exited, as in `exited with status 1 after 3.2 s: crash`."""
    outcome = "ended"
    if one.signal:
        outcome = f"ended by {one.signal}"
    elif one.status is not None:
        outcome = f"exited with status {one.status}"
    after = f" after {durations.format_duration(one.ran_s)}" if one.ran_s else ""
    return f"{outcome}{after}: {WHY.get(one.why, one.why)}"
