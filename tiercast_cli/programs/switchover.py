"""Defines `tiercast switchover`, which makes a standby the active instance of its group and waits until the
standby is active.
"""

import urllib.parse

import click
import msgspec

from tiercast import errors
from tiercast.api import programs, views
from tiercast.common import durations
from tiercast.connection import api_client
from tiercast_cli.console import completion, exits, fleet, options, session
from tiercast_cli.console.output import printing
from tiercast_core.document import selection
from tiercast_core.support import role_copies

POLL_S = 0.5


@click.command(
    epilog=options.examples(
        "tiercast switchover cache",
        "tiercast switchover cache --to redis2 --yes",
        "tiercast switchover cache --to redis2 --force",
    )
)
@click.argument("group", metavar="GROUP", shell_complete=completion.groups)
@options.selector_option(
    "--to",
    single=True,
    metavar="ROLE",
    help=(
        "Activate the standby that has this role name or runs on this server. By default, the command activates the "
        "synced standby with the lowest `order` value."
    ),
    shell_complete=completion.roles,
)
@options.selector_option(
    "--site",
    single=True,
    metavar="SITE",
    help="Look for GROUP and ROLE among the short names at this site.",
    shell_complete=completion.sites,
)
@click.option(
    "--force",
    is_flag=True,
    help="Switch over even if data may be lost. If the active instance is unreachable, assume that it has stopped.",
)
@click.option("--timeout", type=options.Duration(), default="2m", show_default=True,
              help="Stop waiting for the standby to become active after this time.")  # fmt: skip
@options.yes
@options.system
@printing.output_option("table", "json", "yaml")
def switchover(  # noqa: PLR0913 one parameter per option
    group: str, to: str, site: str, timeout: float, form: str, *, force: bool, yes: bool
) -> int:
    """Make a standby the active instance of its group.

    The active instance stops first and then becomes a standby, so the group has no active instance for a moment.
    GROUP is the name of a standby group, or of a role that has `standby_on`.

    A standby must be in sync within 10 seconds. Otherwise, the switchover is rejected unless you give --force. The
    standby must also receive the last writes of the old active instance. If those writes are missing and you did
    not give --force, the old active instance is restarted.
    """
    console = session.current()
    client = console.client()
    if site:
        group, to = _resolve_site_names(client, site, group, to)
    plan = _request_switchover(console, client, programs.Switchover(group, to, rehearse=True, force=force))
    if plan.warning:
        console.message(f"{plan.to} on {plan.to_server} becomes active by force")
        console.message(f"warning: {plan.warning}")
    else:
        console.message(
            f"{plan.active} on {plan.active_server} stops, then {plan.to} on {plan.to_server} becomes active"
        )
    if not yes and not console.confirmed("switch over?"):
        console.message("nothing was changed")
        return exits.Exit.OK
    accepted = _request_switchover(console, client, programs.Switchover(group, to or plan.to, force=force))
    return _wait(console, client, accepted, timeout, form)


def _resolve_site_names(client: api_client.Client, site: str, group: str, to: str) -> tuple[str, str]:
    """Return the full names of a site's standby group and of the instance to activate."""
    selector = selection.Selector(site=site)
    rows = msgspec.convert(fleet.fetch_all_pages(client, "roles", selector)["roles"], list[views.RoleRow])
    for row in rows:
        if row.group and (
            row.group.group == group or role_copies.is_qualified_name(group, row.group.group, "", row.site)
        ):
            members = [member for member in rows if member.group == row.group]
            names = (name for member in members for name in (member.role, member.server))
            return row.group.group, next(
                (name for name in names if role_copies.is_qualified_name(to, name, "", row.site)), to
            )
    raise next(fleet.unknown_name_errors(client, selector), None) or errors.NotFoundError(
        f"there is no standby group {group[:64]} at {site}",
        hint=f"run `tiercast roles --site {site}` to see the groups",
    )


def _request_switchover(
    console: session.Session, client: api_client.Client, request: programs.Switchover
) -> programs.Switching:
    path = f"{api_client.CFG}/groups/{urllib.parse.quote(request.group, safe='')}/switchover"
    body = {"to": request.to, "rehearse": request.rehearse, "force": request.force}
    return client.call(console.build_post(path, body)).as_(programs.Switching)


def _wait(
    console: session.Session,
    client: api_client.Client,
    accepted: programs.Switching,
    timeout_s: float,
    form: str,
) -> int:
    """Wait until the standby has become active or the timeout has passed, and return the exit code. Raises
    `RefusedError` if the coordinator abandons the switchover.
    """
    began, last_state = console.clock.monotonic(), ""
    place = f"{accepted.to} on {accepted.to_server}"
    while True:
        passed_s = console.clock.monotonic() - began
        mode, waits = _poll_standby(client, accepted)
        if mode == "active":
            structured = printing.format_structured(form, msgspec.json.encode(accepted))
            console.say(structured or f"{place} is active after {durations.format_duration(passed_s)}")
            return exits.Exit.OK
        if passed_s >= timeout_s:
            console.message(
                f"error: {place} is not active after {durations.format_duration(passed_s)}: {waits or mode}"
            )
            console.message(f"  hint: run `tiercast describe {accepted.to}` to see the standby's state")
            return exits.Exit.TIMED_OUT
        state = waits or f"waiting for {place} to become active"
        if console.terminal or state != last_state:
            console.progress(state)
        last_state = state
        console.sleep(POLL_S)


def _poll_standby(client: api_client.Client, accepted: programs.Switching) -> tuple[str, str]:
    """Return the state of the standby that is being activated, and a text that says what the switchover is waiting
    for. Raises `RefusedError` if the coordinator has abandoned the switchover.
    """
    try:
        view = fleet.describe_role(client, accepted.to)
    except errors.TiercastError as error:
        if api_client.code_of(error) not in errors.TEMPORARY:
            raise
        return "unknown", error.message
    if view.failure:
        raise errors.RefusedError(view.failure, hint="repair the replication between the two servers, and try again")
    states = (one.does for one in view.instances if (one.role, one.server) == (accepted.to, accepted.to_server))
    return next(states, "gone"), view.waits
