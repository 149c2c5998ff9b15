"""`tiercast rollout`: shows and controls the current rollout, whatever its kind."""

import contextlib
import urllib.parse

import click

from tiercast import errors
from tiercast.api import forecast_text, traces
from tiercast.api import stages as api_stages
from tiercast.common import wording
from tiercast.connection import api_client
from tiercast_cli.console import (
    command_group,
    completion,
    exits,
    options,
    revision_number,
    session,
    stages_wait,
    token_rights,
    yes_option,
)
from tiercast_cli.console.output import printing, trace_text
from tiercast_cli.console.output import stages as stages_text
from tiercast_cli.releases import confirm, rollout_options
from tiercast_cli.status import status

WHICH = click.argument(
    "which", required=False, default="active", metavar="[REVISION]", shell_complete=completion.revisions
)
"""A revision or the id of a rollout."""
_APPLICATION = options.application("Show only the releases of this application.")


@click.group(cls=command_group.Group, alone="show", invoke_without_command=True)
@click.pass_context
def rollout(context: click.Context) -> None:
    """Show and control the current rollout. Without a subcommand, this runs `rollout show`."""
    if context.invoked_subcommand is None:
        context.invoke(show, form="table")


@rollout.command(epilog=options.examples("tiercast rollout show", "tiercast rollout show -o json"))
@_APPLICATION
@options.system
@printing.output_option("table", "json", "yaml")
def show(form: str, *, application: str = "") -> int:
    """Show the current rollout with its stages, and the sites of each unfinished release."""
    console = session.current()
    client = console.client()
    _print(console, stages_wait.current(client, application), form)
    if application:
        status.print_versions(console, client, application, form)
    return exits.Exit.OK


def _print(console: session.Session, response: api_client.Answer, form: str) -> int:
    view = response.as_(api_stages.StagesView)
    if printing.print_structured(console, form, response.body):
        return exits.Exit.OK
    console.say_coloured(stages_text.lines(console, view))
    if hint := stages_text.next_steps_hint(view):
        console.message(f"  hint: {token_rights.annotate_hint(console, hint, view.id)}")
    return exits.Exit.OK


def _action_command(action: api_stages.Action, text: str) -> click.Command:
    """Return the command that applies one action to the current rollout."""

    @click.option(
        "--revision",
        type=revision_number.Revision(),
        default=None,
        metavar="N",
        help="Act only on the release of revision N.",
    )
    @options.application("Act only on the releases of this application.")
    @options.system
    @printing.output_option("table", "json", "yaml")
    @yes_option.accepted
    def steer(
        revision: int | None,
        form: str,
        *,
        now: bool = False,
        on: str = "",
        application: str = "",
    ) -> int:
        given = {"now": now, "server": on, "application": application}
        request: dict[str, object] = {name: value for name, value in given.items() if value}
        return _send_action(action, {"revision": revision or 0, **request}, form)

    if action == "resume":
        steer = click.option(
            "--now",
            is_flag=True,
            help=(
                "Start the changes that wait for a maintenance window now, at every site that is not "
                "frozen. Stages still apply."
            ),
        )(steer)
    if action == "skip":
        steer = options.selector_option(
            "--on",
            single=True,
            metavar="SERVER",
            help=(
                "Let this server restart in its maintenance window, although too few other replicas at "
                "its site are ready."
            ),
            shell_complete=completion.servers,
        )(steer)
    examples = options.examples(f"tiercast rollout {action}", f"tiercast rollout {action} --revision 43")
    return click.command(action, help=text, epilog=examples)(steer)


def _send_action(action: api_stages.Action, request: dict[str, object], form: str) -> int:
    """Send an action for the current rollout, or for the release that `request` selects, and print the result."""
    console = session.current()
    client = console.client()
    if not request["revision"]:
        request = rollout_options.with_implied_application(client, request)
    response = client.call(console.build_post(f"{stages_wait.PATH}/{action}", request | {"any_kind": True}))
    if on := request.get("server"):
        console.message(f"{on} may now restart, even if that leaves its site without a replica")
    if action == "pause":
        _warn_about_offline_sites(console, response)
    for note in response.as_(api_stages.StagesView).notes or ():
        console.message(note)
    _print_forecast(console, response)
    return _print(console, response, form)


def abort(console: session.Session, client: api_client.Client, revision: int, form: str) -> int:
    """Abort the rollout of a revision, and print the result."""
    response = client.call(console.build_post(f"{stages_wait.PATH}/abort", {"revision": revision, "any_kind": True}))
    _print_forecast(console, response)
    return _print(console, response, form)


def preview_abort(console: session.Session, client: api_client.Client, revision: int) -> None:
    """Print the restarts that aborting the rollout of a revision would cause."""
    body = {"revision": revision, "any_kind": True, "dry_run": True}
    _print_forecast(console, client.call(console.build_post(f"{stages_wait.PATH}/abort", body)))


def _warn_about_offline_sites(console: session.Session, response: api_client.Answer) -> None:
    releases = response.as_(api_stages.StagesView).releases
    paused = (one for one in releases if one.state == api_stages.PAUSED)
    if sites := wording.listing(sorted({site for one in paused for site in one.sites.offline})):
        console.message(
            "warning: the pause has not reached these offline sites, which may start a release that they have "
            f"already received: {sites}"
        )


def _print_forecast(console: session.Session, response: api_client.Answer) -> None:
    predicted = response.as_(api_stages.StagesView).forecast
    if predicted and (text := "\n".join(forecast_text.restart_lines(predicted))):
        console.message(text)


_ACTIONS: tuple[tuple[api_stages.Action, str], ...] = (
    ("pause", "Pause every unfinished release. Servers that already run a release keep it."),
    ("resume", "Continue the paused releases."),
    ("retry", "Try the failed roles again, and continue the releases that have stopped."),
    ("skip", "Stop waiting for whatever currently delays the rollout."),
    ("abort", "Undo one release, and keep the changes that have passed it."),
)
for _action, _text in _ACTIONS:
    rollout.add_command(_action_command(_action, _text))
rollout.add_command(confirm.confirm)


@rollout.command(
    "status",
    epilog=options.examples("tiercast rollout status -w --exit-code", "tiercast rollout status 42"),
)
@WHICH
@click.option(
    "--exit-code",
    is_flag=True,
    help="Exit with 0 if converged, 5 if failed, 6 if running, or 7 if servers are offline.",
)
@click.option("-w", "--watch", is_flag=True, help="Print the progress until the servers have converged or failed.")
@_APPLICATION
@options.system
@printing.output_option("table", "json", "yaml", "name")
def show_status(which: str, form: str, *, exit_code: bool, watch: bool, application: str = "") -> int:
    """Show the rollout in progress, how many servers run a revision, and the sites that lag behind.

    REVISION is a number or the id of a rollout. The default is the active revision.
    """
    console = session.current()
    client = console.client()
    response = (
        _fetch_unfinished_rollout(client, application) if which == "active" and (form == "table" or exit_code) else None
    )
    if response is not None and form == "table":
        _print(console, response, form)
    code = status.print_rollout(
        console, client, status.resolve_rollout_id(client, application, which), (form, watch, exit_code)
    )
    if response is not None and watch and exit_code:
        response = _fetch_unfinished_rollout(client, application)
    if response is None or not exit_code or code == exits.Exit.INTERRUPTED:
        return code
    view = response.as_(api_stages.StagesView)
    is_stepping = view.migration is not None or len(view.stages) > 1 or view.waiting_for not in {"", "confirmation"}
    return exits.worst({code, exits.of_staged_state(view.state)}) if is_stepping else code


def _fetch_unfinished_rollout(client: api_client.Client, application: str) -> api_client.Answer | None:
    """Return the current rollout if it has steps left, and None otherwise. Errors are ignored, because the caller's
    next request will report them.
    """
    with contextlib.suppress(errors.TiercastError):
        response = stages_wait.current(client, application)
        view = response.as_(api_stages.StagesView)
        if view.state in stages_text.IN_PROGRESS and not view.outcome:
            return response
    return None


@rollout.command(
    epilog=options.examples("tiercast rollout trace", "tiercast rollout trace 42 -o otlp > rollout.json"),
)
@WHICH
@options.system
@printing.output_option("table", "json", "yaml", "otlp")
def trace(which: str, form: str) -> int:
    """Show how long each part of a rollout took, and which server was the slowest.

    REVISION is a number or the id of a rollout. The default is the active revision. `-o otlp` prints the spans for an
    OpenTelemetry collector.
    """
    console = session.current()
    path = f"{api_client.CFG}/rollouts/{urllib.parse.quote(which, safe='')}/trace"
    answer = console.client().call(api_client.Ask(path=path))
    view = answer.as_(traces.TraceView)
    if form == "otlp":
        console.say(trace_text.otlp(view))
    elif not printing.print_structured(console, form, answer.body):
        console.say_coloured(trace_text.lines(console, view))
    return exits.Exit.OK
