"""The command `edit`: the active document in an editor, judged, shown as a plan, and applied on the revision it was fetched from.

Law: a text that was changed is never lost: unless it was applied, its folder stays and is named.
"""

from collections.abc import Sequence
from typing import Any

import click
import msgspec

from coordinator import errors
from coordinator.apitypes import base
from coordinator.cli import exits, options, session, sources
from coordinator.cli.commands.configuration import apply, in_steps, plan
from coordinator.cli.http import api_client
from coordinator.cli.output import document_text, findings, printing
from coordinator.cli.text_editor import Texts
from coordinator.config import model

IMMEDIATE_EXIT_S = 3.0  # the launcher of a graphical editor returns within this time
_MUST_WAIT = "if your editor opens its own window, make it wait until the file is closed: VISUAL='code --wait' tiercast edit"


@click.command(
    epilog=options.examples("tiercast edit", "EDITOR='code --wait' tiercast edit -m 'more memory'")
)
@options.wait
@options.timeout
@options.allow_removals
@options.message
@options.yes
@options.system
@printing.output("table", "json", "yaml")
def edit(**given: Any) -> int:  # noqa: ANN401 click's options, each typed where it is declared
    """Change the active document in an editor, and apply it.

    $VISUAL, else $EDITOR, opens the document as it was written. Findings stand above the lines that they are about, and
    the editor opens again. The change is applied only while the revision that was fetched is active.
    """
    shown = session.current()
    choice = msgspec.convert({**given, "if_revision": None, "dry_run": False}, apply.Choice)
    apply.must_be_able_to_ask(shown, choice)
    asked = shown.client()
    active = asked.call(api_client.Ask(path=f"{api_client.CFG}/revisions/active/document")).as_(base.Shown)
    assert active.revision is not None, "one is active"
    texts = Texts(shown, _files(active))
    try:
        return _edited(shown, asked, choice, (active.revision, texts))
    except (errors.TiercastError, KeyboardInterrupt):
        if not texts.changed:
            texts.remove()
        elif texts.folder.exists():
            shown.message(f"your text stays in {texts.folder}")
        raise


def _files(active: base.Shown) -> Sequence[sources.File]:
    """What was never uploaded is shown as a person would write it."""
    assert active.revision is not None
    own = f"revision-{active.revision.version.revision}.json"
    if [file.name for file in active.files] == [own]:
        document = model.decode(active.files[0].text.encode())
        return (sources.File("system.yaml", document_text.yaml_text(document)),)
    return tuple(sources.File(file.name, file.text) for file in active.files)


def _edited(
    shown: session.Session,
    asked: api_client.Client,
    choice: apply.Choice,
    fetched: tuple[base.RevisionView, Texts],
) -> int:
    """Until the text is valid, applied or given up."""
    active, texts = fetched
    wrong: findings.InvalidError | None = None
    while True:
        before, opened = texts.files, shown.clock.monotonic()
        texts.edit(() if wrong is None else wrong.findings)
        if not texts.changed:
            texts.remove()
            shown.message("nothing was changed")
            if shown.clock.monotonic() - opened < IMMEDIATE_EXIT_S:
                shown.message(f"  hint: {_MUST_WAIT}")
            return exits.Exit.OK
        if wrong is not None and texts.files == before:
            raise wrong
        named = sources.Named(files=texts.files)
        try:
            planned = _planned(asked, named)
        except findings.InvalidError as invalid:
            shown.message(findings.lines(invalid.findings, invalid.texts))
            wrong = invalid
            continue
        if planned.base != active.version:
            raise errors.ConflictError(
                f"the active revision is another one (got {active.version}, have {planned.base})",
                hint=f"see what came between: tiercast diff {active.version.revision} {planned.base.revision}",
            )
        if planned.verdict == "unchanged":
            shown.message(f"nothing to apply: it means the same; your text stays in {texts.folder}")
            return exits.Exit.OK
        if not choice.yes and not apply.agrees(shown, planned, choice):
            shown.message(f"your text stays in {texts.folder}")
            return exits.Exit.OK
        return _applied(shown, asked, choice, (active, texts), planned)


def _planned(asked: api_client.Client, named: sources.Named) -> base.Planned:
    body = msgspec.json.encode({"source": named})
    headers = {"Content-Type": api_client.JSON}
    ask = api_client.Ask(method="POST", path=f"{api_client.CFG}/plan", body=body, headers=headers)
    return plan.judged(asked, ask, named).as_(base.Planned)


def _applied(
    shown: session.Session,
    asked: api_client.Client,
    choice: apply.Choice,
    fetched: tuple[base.RevisionView, Texts],
    planned: base.Planned,
) -> int:
    active, texts = fetched
    named = sources.Named(files=texts.files)
    request = {
        "source": named,
        "if_revision": active.version.revision,
        "if_generation": active.version.generation,
        "if_base_digest": active.digest,
        "message": choice.message,
        "allow_removals": choice.removing,
    }
    if not choice.yes:
        request |= in_steps.fields(planned, choice.step, choice.strand)
    change = apply.Change(shown, asked, choice, apply.SINCE, planned)
    return change.carry_out(f"{api_client.CFG}/apply", request, named, texts.remove)
