"""Defines `tiercast status`, which shows the current state of the system or of one rollout."""

import urllib.parse
from collections.abc import Iterator, Sequence

import click
import msgspec

from tiercast import errors
from tiercast.api import applications, base
from tiercast.common import durations, settings, wording
from tiercast.connection import api_client, contexts, waiting
from tiercast_cli.console import completion, exits, options, polling, rollout_wait, session, token_rights
from tiercast_cli.console.output import (
    application_text,
    condition_text,
    printing,
    problem_text,
    rollouts,
    status_summary,
)
from tiercast_core import program
from tiercast_core.support import name_lists, states

WATCH_S = 1.0
WATCH_WAIT_S = 20.0  # of a long poll; the system answers sooner on a change
FOR_EVER_S = 10.0 * 365 * 86400  # with --watch; Ctrl-C ends it
SERVER_HEAD = ("SERVER", *condition_text.HEAD, "SITE", "FOR", "REVISION", "REASON")
_NAMED_STATES = frozenset({"stranded", "reverted", "stale", "leaving", "maintenance", "parked"})
SITE = options.selector_option(
    "--site",
    metavar="S",
    help="Show only this site, with all its servers.",
    shell_complete=completion.sites,
)
NOT_CONVERGED = click.option(
    "--not-converged",
    is_flag=True,
    help=(
        "Show only the servers that have not converged. A server has converged when it runs its "
        "assigned revision and is ready."
    ),
)


@click.command(
    epilog=options.examples(
        "tiercast status -w", "tiercast status --site north -o tree", "tiercast status r42-9f1c2e --exit-code"
    )
)
@click.argument("rollout", required=False, callback=options.not_empty, metavar="[ROLLOUT]")
@options.application("Show the servers as if they ran only this application, and which site runs which version.")
@SITE
@NOT_CONVERGED
@click.option(
    "--exit-code",
    is_flag=True,
    help="Report the state in the exit code: 0 converged, 5 failed, 6 in progress, 7 some servers offline.",
)
@click.option(
    "-w",
    "--watch",
    is_flag=True,
    help="Print the status again whenever it changes. If ROLLOUT is given, exit when that rollout has finished.",
)
@options.system
@printing.output_option("table", "wide", "tree", "json", "yaml", "name")
def status(  # noqa: PLR0913 one argument for each option
    rollout: str | None,
    site: str,
    form: str,
    *,
    not_converged: bool,
    exit_code: bool,
    watch: bool,
    application: str = "",
) -> int:
    """Show the open problems, and whether all servers run the active revision.

    By default, the command shows the state of the whole system, site by site. To show a single rollout instead,
    give its ID as ROLLOUT.
    """
    console = session.current()
    client = console.client()
    if rollout:
        return print_rollout(
            console, client, resolve_rollout_id(client, application, rollout), (form, watch, exit_code)
        )
    details = form in {"wide", "tree"} or bool(site) or not_converged
    query = {"site": site, "not_converged": str(not_converged).lower(), "details": str(details).lower()}
    query |= {"application": application} if application else {}
    if watch:
        with console.streaming():
            return _watch(console, client, query, (form, details))
    ask = api_client.Ask(path=f"{api_client.CFG}/status?{urllib.parse.urlencode(query)}")
    answer = _fetch_status(console, client, ask)
    view = answer.as_(base.StatusView)
    _print_status(console, answer, view, (form, details), application)
    if view.rollout and not answer.as_of:
        print_versions(console, client, application, form, site)
    if exit_code and (answer.as_of or view.coordinator == "needs recovery"):
        return exits.Exit.NO_COORDINATOR
    return _system_exit_code(view) if exit_code else exits.Exit.OK


def _fetch_status(console: session.Session, client: api_client.Client, ask: api_client.Ask) -> api_client.Answer:
    """Wait for an isolated copy that does not respond yet. Any other outage is reported immediately, because monitoring
    depends on that.
    """
    if not (contexts.path(console.environment).parent / settings.ISOLATED_FILE).exists():
        return client.call(ask)
    return polling.call_patiently(console, client, ask, lambda error: api_client.code_of(error) in errors.OUTAGE)


def print_versions(
    console: session.Session, client: api_client.Client, application: str, form: str, sites: str = ""
) -> None:
    """Print which sites run which version, if an application is given and the output is a table. `sites` is the
    value of `--site`.
    """
    if not application or form not in {"table", "wide"}:
        return
    ask = api_client.Ask(path=waiting.for_application(f"{api_client.CFG}/applications", application))
    for one in client.call(ask).as_(applications.ApplicationsView).applications:
        selected = tuple(site for site in one.sites if not sites or site.site in name_lists.split(sites))
        shown = msgspec.structs.replace(one, sites=selected)
        console.say_coloured(application_text.table(console, shown, wide=form == "wide"))


def _system_exit_code(view: base.StatusView) -> exits.Exit:
    """Return the exit code of `status --exit-code`, which reflects the worst state among all servers.

    The servers that have received the revision of a staged rollout are included. An unfinished
    staged rollout or migration counts as in progress, even while it is paused.
    """
    codes = {_rollout_exit_code(view.rollout)}
    if status_summary.has_failed_server(view):
        codes.add(exits.Exit.FAILED)
    if view.rollout is None:  # an account that sees only some sites receives no rollouts
        codes |= {exits.of_server_state(sync) for site in view.sites for sync in site.counts}
    if view.next_revision is not None:
        codes.add(exits.of_server_state(view.next_revision.sync))
        codes.add(exits.of_staged_state(view.next_revision.state))
    if view.staged or view.migration:
        codes.add(exits.Exit.TIMED_OUT)
    return exits.worst(codes)


def resolve_rollout_id(client: api_client.Client, application: str, which: str) -> str:
    """Return the rollout that a command names. For an application, `active` stands for its own last rollout."""
    if not application:
        return which
    if which != "active":
        raise errors.UsageError("--app cannot be combined with a revision or a rollout", hint="omit one of the two")
    ask = api_client.Ask(path=waiting.for_application(f"{api_client.CFG}/status", application))
    view = client.call(ask).as_(base.StatusView)
    return which if view.rollout is None else view.rollout.id


def print_rollout(
    console: session.Session, client: api_client.Client, rollout: str, wanted: tuple[str, bool, bool]
) -> int:
    """Print the state of one rollout, and return the exit code. `wanted` holds the values of the options
    `--output`, `--watch` and `--exit-code`.
    """
    form, watch, exit_code = wanted
    level, timeout_s = (rollout_wait.Level.ALL, FOR_EVER_S) if watch else (rollout_wait.Level.NONE, 0.0)
    if watch:
        with console.streaming():
            waited = rollout_wait.Waiter(console, client, rollout).wait(level, timeout_s)
        view, body, code = waited.view, waited.body, waited.exit
    else:
        answer = client.call(api_client.Ask(path=f"{api_client.CFG}/rollouts/{urllib.parse.quote(rollout, safe='')}"))
        view, body = answer.as_(base.RolloutView), answer.body
        code = _rollout_exit_code(view)
    if view is not None and rollouts.has_failed_later(view):
        failing = wording.listing((one.server for one in view.blocking), total=view.reachable - view.ready)
        console.message(f"warning: {failing} failed after the rollout had finished; see `tiercast status`")
        view = msgspec.structs.replace(view, state=view.outcome)
        code = _rollout_exit_code(view)
    structured = printing.format_structured(form, body)
    if structured is not None:
        console.say(structured)
    elif form == "name":
        console.say(view.id if view is not None else rollout)
    elif view is not None:
        console.say(rollouts.closing_line(view))
        console.say_coloured(_unconverged_sites_table(console, view))
    return code if exit_code or code is exits.Exit.INTERRUPTED else exits.Exit.OK


def _unconverged_sites_table(console: session.Session, view: base.RolloutView) -> list[str]:
    """Return a table of the sites that have not converged."""
    rows = [
        (
            site_progress.site,
            states.label(site_progress.sync),
            str(site_progress.ready),
            str(site_progress.reachable),
            str(site_progress.asked),
        )
        for site_progress in view.by_site
        if site_progress.ready < site_progress.asked
    ]
    head = ("SITE", "STATE", "READY", "REACHABLE", "TOTAL")
    return printing.colour_column(console, printing.table(head, rows), 1) if rows else []


def _rollout_exit_code(view: base.RolloutView | None) -> exits.Exit:
    return exits.Exit.OK if view is None else exits.of_state(view.state, absent_matter=True)


def _watch(console: session.Session, client: api_client.Client, query: dict[str, str], wanted: tuple[str, bool]) -> int:
    """Print the status whenever it changes, but at most once every `WATCH_S` seconds, until the user presses
    Ctrl-C.
    """
    index = -1
    try:
        while True:
            waits = {"index": str(index), "wait": f"{WATCH_WAIT_S:.0f}s"} if index >= 0 else {}
            query_string = urllib.parse.urlencode({**query, **waits})
            try:
                patience_s = WATCH_WAIT_S + polling.SLACK_S
                answer = client.call(
                    api_client.Ask(path=f"{api_client.CFG}/status?{query_string}", timeout_s=patience_s, patient=False)
                )
                view = answer.as_(base.StatusView)
                if view.index != index or answer.as_of:
                    if index >= 0 and wanted[0] in {"table", "wide", "tree"}:
                        console.say("")
                    _print_status(console, answer, view, wanted, query.get("application", ""))
                    index = view.index
                    if view.rollout and not answer.as_of:
                        print_versions(console, client, query.get("application", ""), wanted[0], query["site"])
            except errors.TiercastError as error:
                if api_client.code_of(error) not in errors.TEMPORARY:
                    raise
                console.progress(polling.retry_line(client, error))
            console.sleep(WATCH_S)
    except KeyboardInterrupt:
        return exits.Exit.INTERRUPTED


def _print_status(
    console: session.Session,
    answer: api_client.Answer,
    view: base.StatusView,
    wanted: tuple[str, bool],
    application: str,
) -> None:
    form, details = wanted
    structured = printing.format_structured(form, answer.body)
    if structured is not None:
        console.say(structured)
    elif form == "name":
        console.say("\n".join(site.site for site in view.sites))
    elif form == "tree":
        console.say_coloured([*problem_text.table(console, view, every=False), *_tree(console, view)])
    else:
        every = form == "wide"
        server_lines = _servers(console, view, wide=every) if details else _delayed_servers_table(console, view)
        notes = [
            session.clean(token_rights.annotate_hint(console, one)) for one in status_summary.notes(view, every=every)
        ]
        problems = problem_text.table(console, view, every=every or details)
        console.say_coloured(
            [
                *problems,
                _headline(console, view, wide=every, with_digest=not application),
                *_sites(console, view, every=every),
                *server_lines,
                *notes,
            ]
        )


def plain_headline(view: base.StatusView) -> str:
    """Return the first line of the status without colours."""
    state, counts = status_summary.overall_state(view)
    text = f"  {state}: {counts}" if state else ""
    return f"{_format_active_release(view)}{text}"


def _format_active_release(view: base.StatusView, *, wide: bool = False) -> str:
    """Name the last release that has become active. In the status of an application, that is the application's own."""
    return f"revision {(view if wide else view.rollout or view).version.revision}"


def _headline(console: session.Session, view: base.StatusView, *, wide: bool = False, with_digest: bool = True) -> str:
    line = _format_active_release(view, wide=wide)
    if with_digest:  # it belongs to the whole document, not to the revision of an application
        line += f"  digest {printing.short_digest(view.digest)}"
    if view.version.generation > 1:
        line += f"  generation {view.version.generation}"
    state, counts = status_summary.overall_state(view)
    if state:
        line += f"  {console.coloured(state)}: {counts}"
    return line if view.coordinator == "active" else f"{line}  coordinator: {view.coordinator}"


def _sites(console: session.Session, view: base.StatusView, *, every: bool) -> list[str]:
    rows = status_summary.site_rows(view, every=every)
    return condition_text.table(console, status_summary.SITE_HEAD, rows) if rows else []


def _delayed_servers_table(console: session.Session, view: base.StatusView) -> list[str]:
    """Return a table of the servers that have not converged, which shows how long each server has been in its state
    and why.
    """
    rows = status_summary.server_rows(view)
    table = printing.colour_column(console, printing.table(status_summary.SERVER_HEAD, rows), 1) if rows else []
    more = status_summary.omitted_servers_line(view)
    return ["", *table, *([more] if more else [])] if table or more else []


def _servers(console: session.Session, view: base.StatusView, *, wide: bool) -> list[str]:
    rows = [server_row(server, wide=wide) for site in view.sites for server in site.servers]
    return ["", *condition_text.table(console, SERVER_HEAD, rows)] if rows else []


def versions(server: base.ServerView) -> str:
    """Format the version of a server's agent, and those of its older worker processes."""
    older = ", ".join(sorted(set(server.old_workers.values()), key=program.sort_key))
    return f"{server.program} (workers {older})" if older else server.program


def format_revisions(server: base.ServerView, *, wide: bool = False) -> str:
    """Format the revision of a server, and those of its applications that run a later one. The `wide` form adds the
    revision with which a release began.
    """
    parts, renamed = [], server.release_names or {}
    for name, revision in {"": server.revision, **(server.application_revisions or {})}.items():
        suffix = f" (began as {renamed[name]})" if wide and name in renamed else ""
        parts.append(f"{name} {revision}{suffix}".lstrip())
    return ", ".join(parts)


def reason_of(server: base.ServerView) -> str:
    """Return the reason for a server's state. The reason begins with the state if the three facts do not imply it."""
    state = server.sync if server.sync in _NAMED_STATES else ""
    return f"{state}: {server.reason}" if state and server.reason else state or server.reason


def server_row(server: base.ServerView, *, wide: bool = False) -> tuple[str, ...]:
    reason = f"{reason_of(server)} (id {server.id})" if server.id else reason_of(server)
    span = "" if server.since_s is None else durations.format_duration(server.since_s)
    revisions = format_revisions(server, wide=wide)
    return (server.server, *condition_text.cells(server), server.site, span, revisions, reason)


def _tree(console: session.Session, view: base.StatusView) -> Iterator[str]:
    yield _headline(console, view)
    for index, site in enumerate(view.sites):
        last = index == len(view.sites) - 1
        ready, total = site.ready, sum(site.counts.values())
        yield (
            f"{'└─' if last else '├─'} {session.clean(site.site)}  {condition_text.format_line(console, site)}  "
            f"{ready} of {total}"
        )
        yield from _server_tree_lines(console, site.servers, "   " if last else "│  ")


def _server_tree_lines(console: session.Session, servers: Sequence[base.ServerView], before: str) -> Iterator[str]:
    for index, server in enumerate(servers):
        last = index == len(servers) - 1
        details = map(
            session.clean,
            (format_revisions(server), reason_of(server), printing.format_since(server.since_s)),
        )
        parts = (session.clean(server.server), condition_text.format_line(console, server), *details)
        line = "  ".join(filter(None, parts))
        yield f"{before}{'└─' if last else '├─'} {line}"
        for number, role in enumerate(server.roles):
            twig = "└─" if number == len(server.roles) - 1 else "├─"
            yield f"{before}{'   ' if last else '│  '}{twig} {session.clean(role)}"
