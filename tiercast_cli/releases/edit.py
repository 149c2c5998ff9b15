"""Defines `tiercast edit`, which opens the active document in an editor, validates it, shows the plan and applies
it.

Edited text is never lost. Unless the text was applied, its folder is kept and the path is printed.
"""

from collections.abc import Sequence
from typing import Any

import click
import msgspec

from tiercast import errors
from tiercast.api import base, views
from tiercast.connection import api_client
from tiercast_cli.console import exits, options, session, sources
from tiercast_cli.console.output import document_text, findings, printing
from tiercast_cli.releases import change, documents, in_steps, review, rollout_options
from tiercast_cli.releases.text_editor import EditedFiles
from tiercast_core import names
from tiercast_core.document import equivalence, model
from tiercast_core.document.reading import omitted_servers
from tiercast_core.host import file_status

IMMEDIATE_EXIT_S = 3.0  # the launcher of a graphical editor returns within this time
UNATTENDED_ATTEMPTS = 10  # without a terminal, the editor may be a script that never gives up
_MUST_WAIT = (
    "if your editor opens its own window, make it wait until the file is closed: VISUAL='code --wait' tiercast edit"
)


@click.command(epilog=options.examples("tiercast edit", "EDITOR='code --wait' tiercast edit -m 'more memory'"))
@rollout_options.given
@options.wait
@options.timeout
@options.allow_removals
@options.overwrite
@options.message
@options.yes
@options.system
@printing.output_option("table", "json", "yaml")
def edit(**given: Any) -> int:  # noqa: ANN401 click's options, each typed where it is declared
    """Edit the active document and apply the result.

    The command opens the document's original text in $VISUAL or $EDITOR. If the edited document is invalid, the
    editor opens again, with a comment above each line that has an error. Without a terminal, the command gives up after
    ten invalid versions. The change is applied only if no other revision has become active since the document was
    opened.
    """
    console = session.current()
    rollout = rollout_options.pop_request_fields(given)
    choice = msgspec.convert({**given, "if_revision": None, "dry_run": False}, review.ChangeOptions)
    review.require_terminal_or_yes(console, choice)
    client = console.client()
    active = client.call(api_client.Ask(path=f"{api_client.CFG}/revisions/active/document")).as_(base.Shown)
    assert active.revision is not None, "one is active"
    texts = EditedFiles(console, _with_moved_servers(console, client, _files(active)))
    try:
        return _edit_until_done(console, client, choice, (active.revision, texts), rollout)
    except errors.TiercastError, KeyboardInterrupt:
        if not texts.has_changes:
            texts.remove()
        elif file_status.exists(texts.folder):
            console.message(f"your text is saved in {texts.folder}")
        raise


def _files(active: base.Shown) -> Sequence[sources.File]:
    """Return the files of the active revision. A revision that has no uploaded files is converted to YAML."""
    assert active.revision is not None
    file_name = f"revision-{active.revision.version.revision}.json"
    if [file.name for file in active.files] == [file_name]:
        document = model.decode(active.files[0].text.encode())
        return (sources.File("system.yaml", document_text.yaml_text(document)),)
    return tuple(sources.File(file.name, file.text) for file in active.files)


def _with_moved_servers(
    console: session.Session, client: api_client.Client, files: Sequence[sources.File]
) -> Sequence[sources.File]:
    """Write out each server of the master site whose machine lacks its address, if the files leave that server to the
    defaults. The user would otherwise find no address to correct.
    """
    if not equivalence.is_source(file.text for file in files):
        return files
    roles = client.call(api_client.Ask(path=f"{api_client.CFG}/roles?type=mic,ws,dc")).as_(views.RolesView).roles
    moved = {names.ServerName(row.server): row.site for row in roles if row.reason.partition(":")[0] == "no_address"}
    if not moved:
        return files
    _, document = documents.read_active(client)
    texts = tuple((file.name, file.text) for file in files)
    for server, site in moved.items():
        before, texts = texts, omitted_servers.write_out(texts, document, names.SiteName(site), server)
        if texts != before:
            console.message(f"added {server} under `sites.{site}.servers`, so that you can correct its address")
    return tuple(sources.File(*one) for one in texts)


def _edit_until_done(
    console: session.Session,
    client: api_client.Client,
    choice: review.ChangeOptions,
    fetched: tuple[base.RevisionView, EditedFiles],
    rollout: dict[str, Any],
) -> int:
    """Open the editor repeatedly until the text is applied or the user gives up, and return the exit code."""
    active, texts = fetched
    rejection: findings.InvalidError | None = None
    attempts = 0
    while True:
        before, opened = texts.files, console.clock.monotonic()
        texts.edit(() if rejection is None else rejection.findings)
        if not texts.has_changes:
            texts.remove()
            console.message("nothing was changed")
            if console.clock.monotonic() - opened < IMMEDIATE_EXIT_S:
                console.message(f"  hint: {_MUST_WAIT}")
            return exits.Exit.OK
        if rejection is not None and texts.files == before:
            raise rejection
        source = sources.DocumentRef(files=texts.files)
        try:
            planned = review.fetch_plan(client, source, rollout)
        except findings.InvalidError as invalid:
            attempts += 1
            if attempts >= UNATTENDED_ATTEMPTS and not console.terminal:
                raise
            console.message(findings.lines(invalid.findings, invalid.texts))
            rejection = invalid
            continue
        if planned.base != active.version:
            raise errors.ConflictError(
                f"the active revision changed from {active.version} to {planned.base} while you were editing",
                hint=f"run `tiercast diff {active.version.revision} {planned.base.revision}` to see what changed",
            )
        has_new_source = any(finding.rule == "S01" for finding in planned.findings)
        if planned.verdict == "unchanged" and not has_new_source:
            console.message(
                f"nothing to apply: your edit does not change the configuration; your text is saved in {texts.folder}"
            )
            return exits.Exit.OK
        if not choice.yes and not review.confirm_plan(console, planned, choice):
            console.message(f"your text is saved in {texts.folder}")
            return exits.Exit.OK
        return _apply_edit(console, client, choice, (active, texts), planned, rollout)


def _apply_edit(
    console: session.Session,
    client: api_client.Client,
    choice: review.ChangeOptions,
    fetched: tuple[base.RevisionView, EditedFiles],
    planned: base.Planned,
    rollout: dict[str, Any],
) -> int:
    active, texts = fetched
    source = sources.DocumentRef(files=texts.files)
    request = {
        "source": source,
        "if_revision": active.version.revision,
        "if_generation": active.version.generation,
        "if_base_digest": active.digest,
        "message": choice.message,
        "allow_removals": choice.removal_limit,
        **rollout,
    }
    if not choice.yes:
        request |= in_steps.migration_request_fields(planned, choice.step, choice.strand)
    sender = change.ChangeSubmitter(console, client, choice, change.SINCE, planned)
    return sender.execute(f"{api_client.CFG}/apply", request, source, texts.remove)
