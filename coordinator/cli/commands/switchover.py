"""The command `switchover`: make a standby the active instance of its group, and wait until it is."""

import urllib.parse

import click
import msgspec

from coordinator import errors
from coordinator.apitypes import programs
from coordinator.cli import completion, exits, fleet, options, rollout_wait, session
from coordinator.cli.http import api_client
from coordinator.cli.output import printing
from coordinator.host import durations

LOOK_S = 0.5


@click.command(
    epilog=options.examples("tiercast switchover cache", "tiercast switchover cache --to redis2 --yes")
)
@click.argument("group", metavar="GROUP")
@click.option(
    "--to",
    default="",
    metavar="ROLE",
    help="The role that becomes active; otherwise the first one by `order` that is synced.",
    shell_complete=completion.roles,
)
@click.option("--timeout", type=options.Duration(), default="2m", show_default=True,
              help="Stop waiting after this time.")  # fmt: skip
@options.yes
@options.system
@printing.output("table", "json", "yaml")
def switchover(group: str, to: str, timeout: float, form: str, *, yes: bool) -> int:
    """Make a standby the active instance of its group, and the active one a standby.

    The active one is stopped first, so no instance is active for a moment. Refused where no standby is synced within 10s.
    """
    shown = session.current()
    asked = shown.client()
    planned = _ask(shown, asked, programs.Switchover(group, to, rehearse=True))
    shown.message(
        f"{planned.active} on {planned.active_server} stops, then {planned.to} on {planned.to_server} becomes active"
    )
    if not yes and not shown.confirmed("switch over?"):
        shown.message("nothing was changed")
        return exits.Exit.OK
    done = _ask(shown, asked, programs.Switchover(group, planned.to))
    return _wait(shown, asked, done, timeout, form)


def _ask(
    shown: session.Session, asked: api_client.Client, request: programs.Switchover
) -> programs.Switching:
    path = f"{api_client.CFG}/groups/{urllib.parse.quote(request.group, safe='')}/switchover"
    body = msgspec.json.encode({"to": request.to, "rehearse": request.rehearse})
    return asked.call(api_client.post(path, body, shown.random.token(16))).as_(programs.Switching)


def _wait(
    shown: session.Session, asked: api_client.Client, done: programs.Switching, timeout_s: float, form: str
) -> int:
    """Until the other instance is active."""
    began, said = shown.clock.monotonic(), ""
    place = f"{done.to} on {done.to_server}"
    while True:
        passed_s = shown.clock.monotonic() - began
        does, waits = _look(asked, done)
        if does == "active":
            structured = printing.structured(form, msgspec.json.encode(done))
            shown.say(structured or f"{place} is active after {durations.written(passed_s)}")
            return exits.Exit.OK
        if passed_s >= timeout_s:
            shown.message(
                f"error: {place} is not active after {durations.written(passed_s)}: {waits or does}"
            )
            shown.message(f"  hint: tiercast describe {done.to}")
            return exits.Exit.TIMED_OUT
        state = waits or f"{place} becomes active"
        if shown.terminal or state != said:
            shown.progress(state)
        said = state
        shown.sleep(LOOK_S)


def _look(asked: api_client.Client, done: programs.Switching) -> tuple[str, str]:
    """What the instance does, and what it waits for; MIC may be away for a moment."""
    try:
        view = fleet.describe_role(asked, done.to)
    except errors.TiercastError as error:
        if api_client.code_of(error) not in rollout_wait.PASSING:
            raise
        return "unknown", error.message
    found = (one.does for one in view.instances if (one.role, one.server) == (done.to, done.to_server))
    return next(found, "gone"), view.waits
