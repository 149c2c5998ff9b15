"""`tiercast diff`: compares two documents, each of which is the active document, a revision, a draft or local
files.
"""

import pathlib
import shlex
from collections.abc import Sequence

import click
import msgspec

from tiercast import errors
from tiercast.api import base, views
from tiercast.connection import api_client
from tiercast_cli.console import completion, exits, options, session, sources
from tiercast_cli.console.output import plan_text, printing
from tiercast_cli.releases import plan
from tiercast_core.document import reading

ACTIVE = "active"


@click.command(
    epilog=options.examples(
        "tiercast diff 41 42",
        "tiercast diff system.yaml",
        "tiercast diff 41 system.yaml",
        "tiercast diff old.yaml new.yaml",
    )
)
@click.argument("words", nargs=-1, metavar="[A] [B or FILES]", shell_complete=completion.revisions)
@click.option("--full", is_flag=True, help="List all differences instead of shortening long lists.")
@click.option("--detailed-exitcode", is_flag=True, help="Exit with code 2 if there are differences.")
@options.system
@printing.output_option("table", "json", "yaml")
def diff(words: tuple[str, ...], form: str, *, full: bool, detailed_exitcode: bool) -> int:
    """Show the differences from A to B by site, server, worker process and role.

    A and B can each be a revision (42), a draft (d-7f3a), files, or `active`. If you give only A, the command
    compares A with the active revision. Without arguments, the active revision is compared with the previous one.
    Several files are normally read as one document. If you give two files and each is a complete document, the
    command compares the two files.
    """
    console = session.current()
    client = console.client()
    old, new = _old_and_new_sources(client, words)
    body = msgspec.json.encode({"old": old, "new": new, "full": full})
    ask = api_client.Ask(
        method="POST", path=f"{api_client.CFG}/diff", body=body, headers={"Content-Type": api_client.JSON}
    )
    answer = plan.send_document(client, ask, sources.DocumentRef(files=old.files + new.files))
    view = answer.as_(views.Differs)
    structured = printing.format_structured(form, answer.body)
    if structured is not None:
        console.say(structured)
    elif view.same:
        console.say(f"no difference: {view.old} and {view.new} are the same document")
    else:
        console.message(f"from {view.old} to {view.new}:")
        words = ("tiercast", "diff", *words, "--full")
        plan_text.print_plan(console, view.text, view.left_out, "" if full else shlex.join(words))
    return exits.Exit.CHANGES if detailed_exitcode and not view.same else exits.Exit.OK


def _old_and_new_sources(
    client: api_client.Client, words: Sequence[str]
) -> tuple[sources.DocumentRef, sources.DocumentRef]:
    """Return the sources of the old and the new document. An empty source stands for the active revision."""
    active = sources.DocumentRef()
    if not words:
        return sources.DocumentRef(revision=_previous_revision(client)), active
    first, rest = words[0], words[1:]
    if len(words) == 2 and all(map(_is_complete_document, words)):
        return sources.from_arguments(words[:1]), sources.from_arguments(rest)
    if _is_file(first):
        return active, sources.from_arguments(words)
    old = _source(first)
    if not rest:
        return old, active
    if _is_file(rest[0]) or len(rest) > 1:
        return old, sources.from_arguments(rest)
    return old, _source(rest[0])


def _is_file(word: str) -> bool:
    return word == "-" or pathlib.Path(word).exists()


def _is_complete_document(word: str) -> bool:
    """Return whether this file is a complete document rather than a part of one."""
    if not pathlib.Path(word).is_file():
        return False
    return reading.read(reading.files([word], lambda: b"")).document is not None


def _source(word: str) -> sources.DocumentRef:
    return sources.DocumentRef() if word == ACTIVE else sources.from_arguments((word,))


def _previous_revision(client: api_client.Client) -> int:
    """Return the revision that the active one replaced."""
    view = client.call(api_client.Ask(path=f"{api_client.CFG}/revisions?limit=50")).as_(base.HistoryView)
    active = next((item for item in view.revisions if item.state == "active"), None)
    if active is None or not active.parent:
        raise errors.NotFoundError(
            "there is no revision before the active one",
            hint="pass the revision to compare with; run `tiercast history` to list the revisions",
        )
    return active.parent
