"""`tiercast history` and `tiercast show`: past revisions and drafts."""

import urllib.parse

import click

from tiercast import errors
from tiercast.api import base, views
from tiercast.connection import api_client, waiting
from tiercast_cli.console import completion, exits, options, revision_number, session
from tiercast_cli.console.output import printing, releases
from tiercast_cli.releases import history_diff
from tiercast_core.formats import notation


@click.command()
@click.option(
    "--limit",
    type=click.IntRange(1, 500),
    default=20,
    show_default=True,
    help="List at most this many revisions.",
)
@click.option(
    "--before",
    type=revision_number.Revision(),
    default=None,
    metavar="N",
    help="List only revisions older than N.",
)
@click.option("--drafts", is_flag=True, help="List drafts instead of revisions.")
@click.option("--diff", "differences", is_flag=True, help="Show what each revision changed.")
@options.application("List only the revisions that changed this application.")
@options.connection_and_on_options
@printing.output_option("table", "wide", "json", "yaml", "name")
def history(  # noqa: PLR0913 one argument for each option
    limit: int,
    before: int | None,
    on: str,
    form: str,
    *,
    drafts: bool,
    differences: bool,
    application: str = "",
) -> int:
    """List revisions, newest first."""
    console = session.current()
    if drafts and differences:
        raise errors.UsageError(
            "--diff cannot be used with drafts, because a draft has no previous revision",
            hint="run `tiercast diff DRAFT` to compare a draft with the active revision",
        )
    if drafts and application:
        raise errors.UsageError("--app cannot be used with drafts, because a draft is a whole document")
    if drafts:
        return _print_drafts(console, form)

    def ask(server: str) -> tuple[api_client.Client, api_client.Answer]:
        query = {"limit": limit, "before": before or 0} | ({"server": server} if server else {})
        client = console.client()
        path = waiting.for_application(f"{api_client.CFG}/revisions?{urllib.parse.urlencode(query)}", application)
        return client, _fetch_history(client, path, with_reasons=form in {"table", "wide"} and not differences)

    client, answer = options.call_with_server(console, on, ask)
    view = answer.as_(base.HistoryView)
    if differences and form != "name":
        return history_diff.print_history(console, client, answer, form, application)
    if printing.print_structured(console, form, answer.body):
        return exits.Exit.OK
    if form == "name":
        console.say("\n".join(str(item.version.revision) for item in view.revisions))
    else:
        _print_history(console, view, form, application)
    return exits.Exit.OK


def _fetch_history(client: api_client.Client, path: str, *, with_reasons: bool) -> api_client.Answer:
    answer = client.call(api_client.Ask(path=path))
    outcomes = {one.outcome for one in answer.as_(base.HistoryView).revisions}
    if with_reasons and outcomes & {"aborted", "reverted", "failed"}:
        return client.call(api_client.Ask(path=f"{path}&reasons=true"))
    return answer


def _print_history(console: session.Session, view: base.HistoryView, form: str, application: str) -> None:
    named = any(one.applications for one in view.revisions)
    rows = [_revision_row(item, wide=form == "wide", named=named) for item in view.revisions]
    more = (*(("APPLICATION",) if named else ()), *(("DIGEST", "SIZE") if form == "wide" else ()))
    changed = ("CHANGED",) if any(one.changed for one in view.revisions) else ()
    head = ("REVISION", "STATE", "OUTCOME", "ISSUED", "AUTHOR", *more, "MESSAGE", *changed)
    console.say_coloured(printing.colour_column(console, printing.table(head, rows), 1))
    for one in view.revisions:
        if one.reason:
            console.say(session.clean(f"r{one.version.revision} {releases.format_outcome(one)}: {one.reason}"))
    if view.next:
        console.message(f"more: tiercast history{releases.app_option_text((application,))} --before {view.next}")


def _print_drafts(console: session.Session, form: str) -> int:
    answer = console.client().call(api_client.Ask(path=f"{api_client.CFG}/drafts"))
    view = answer.as_(views.DraftsView)
    if printing.print_structured(console, form, answer.body):
        return exits.Exit.OK
    if form == "name":
        console.say("\n".join(draft.draft for draft in view.drafts))
    else:
        rows = [
            (
                draft.draft,
                "valid" if draft.valid else "invalid",
                printing.format_time(draft.saved),
                draft.author,
                draft.digest if form == "wide" else printing.short_digest(draft.digest),
                printing.format_size(draft.size_bytes),
                draft.message,
            )
            for draft in view.drafts
        ]
        console.say_coloured(printing.table(("DRAFT", "STATE", "SAVED", "AUTHOR", "DIGEST", "SIZE", "MESSAGE"), rows))
    return exits.Exit.OK


def _revision_row(one: base.RevisionView, *, wide: bool, named: bool = False) -> tuple[str, ...]:
    more = [", ".join(one.applications)] if named else []
    more += (one.digest, printing.format_size(one.size_bytes)) if wide else ()
    issued = printing.format_time(one.issued)
    changed = (one.changed,) if one.changed else ()
    state = "superseded" if one.continues_in or one.activated_as else one.state
    return (str(one.version), state, _format_exact_outcome(one), issued, one.author, *more, one.message, *changed)


def _format_exact_outcome(revision: base.RevisionView) -> str:
    """Format the outcome of a revision together with the other revisions of its release."""
    if later := revision.continues_in or revision.activated_as:
        return f"continues in r{later}"
    origin = f", began as r{revision.first_revision}" if revision.first_revision else ""
    return releases.format_outcome(revision) + origin


@click.command(epilog=options.examples("tiercast show active --document > system.yaml", "tiercast show 41"))
@click.argument("revision", metavar="N, DRAFT or active", shell_complete=completion.revisions)
@click.option(
    "--document",
    is_flag=True,
    help="Print the uploaded document with its comments; several files are separated by ---.",
)
@options.system
@printing.output_option("table", "json", "yaml", "name")
def show(revision: str, form: str, *, document: bool) -> int:
    """Show the details of one revision, or print its document with --document."""
    console = session.current()
    word = urllib.parse.quote(revision.removeprefix("r") if revision[1:].isdigit() else revision, safe="")
    path = f"{api_client.CFG}/revisions/{word}{'/document' if document else ''}"
    answer = console.client().call(api_client.Ask(path=path))
    view = answer.as_(base.Shown)
    if printing.print_structured(console, form, answer.body):
        return exits.Exit.OK
    if form == "name":
        console.say(view.draft.draft if view.draft else str(view.revision.version.revision) if view.revision else "")
    elif document:
        console.raw(notation.join_yaml_files([(file.name, file.text) for file in view.files]))
    elif view.draft is not None:
        console.say_coloured(_format_draft(view.draft))
    elif view.revision is None:
        console.say(f"{revision} is a draft and has no revision number yet")
    else:
        console.say_coloured(_format_revision(console, view.revision))
    return exits.Exit.OK


def _format_draft(draft: base.DraftView) -> list[str]:
    facts = {
        "digest": draft.digest,
        "size": printing.format_size(draft.size_bytes),
        "saved": printing.format_time(draft.saved),
        "author": draft.author,
        "message": draft.message or "-",
    }
    state = "valid" if draft.valid else "invalid: it cannot be applied"
    lines = [f"draft {session.clean(draft.draft)}  {state}"]
    return lines + [f"  {name + ':':<10}{session.clean(value)}" for name, value in facts.items()]


def _format_revision(console: session.Session, revision: base.RevisionView) -> list[str]:
    facts = {
        "digest": revision.digest,
        "size": printing.format_size(revision.size_bytes),
        "outcome": _format_exact_outcome(revision) or "-",
        "issued": printing.format_time(revision.issued),
        "author": revision.author,
        "message": revision.message or "-",
    }
    lines = [f"revision {revision.version.revision}  {console.coloured(revision.state)}"]
    return lines + [f"  {name + ':':<10}{session.clean(value)}" for name, value in facts.items()]
