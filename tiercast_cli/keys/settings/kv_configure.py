"""Defines `tiercast kv configure`, which publishes a prefix, or gives it a history or a schema, in the document."""

from collections.abc import Iterator, Mapping
from typing import Any

import click
import msgspec

from tiercast import errors
from tiercast.api import base
from tiercast.common import key_names, key_tree
from tiercast.connection import api_client
from tiercast_cli.console import exits, options, session, sources
from tiercast_cli.console.output import document_text, printing
from tiercast_cli.keys.settings import kv_schema_file
from tiercast_cli.releases import change, documents, review, rollout_options
from tiercast_core.document import equivalence, model, published_keys, upward_keys
from tiercast_core.document.key_schemas import preparation
from tiercast_core.document.reading import key_settings, section_index

FILE = "system.yaml"
_OWN_FILES = (
    "the next `tiercast apply` of your own files undoes this change, unless you first update them from "
    "`tiercast show active --document`"
)
_Changes = dict[tuple[str, ...], object]
"""The new value for each path in the document, or None for an entry to remove."""


@click.command(
    epilog=options.examples(
        "tiercast kv configure shop/ --history --schema shop.schema.json", "tiercast kv configure shop/ --no-schema"
    )
)
@click.argument("prefix")
@click.option("--publish", is_flag=True, help="Copy the keys to every server.")
@click.option("--history/--no-history", default=None, help="Start or stop recording the changes of the keys.")
@click.option("--schema", "file", metavar="FILE", help="Check every write against this JSON Schema.")
@click.option("--no-schema", is_flag=True, help="Remove the schema.")
@rollout_options.unstaged
@options.overwrite
@options.change
@printing.output_option("table", "json", "yaml")
def configure(
    prefix: str,
    file: str | None,
    *,
    publish: bool,
    history: bool | None,
    no_schema: bool,
    **given: Any,  # noqa: ANN401 click's options, each typed where it is declared
) -> int:
    """Publish the keys under a prefix, or give them a history or a schema.

    The command changes the section `keys` of the active document, shows the plan and applies it. To give a
    folder a schema that its team can change, use `tiercast kv apply --schema` instead.
    """
    console = session.current()
    if (history is None and file is None and not (publish or no_schema)) or (file is not None and no_schema):
        raise errors.UsageError("give --publish, --history or --no-history, or one of --schema FILE and --no-schema")
    _check_prefix(prefix)
    if file is not None and not prefix.endswith("/"):
        raise errors.UsageError("the prefix of a schema must end with a slash", hint=f"write {prefix}/")
    schema = None if file is None else kv_schema_file.read(file)
    rollout = rollout_options.pop_request_fields(given | {"stages": ""})
    choice = msgspec.convert(
        {**given, "if_revision": None, "allow_removals": None, "edits_active": True}, review.ChangeOptions
    )
    review.require_terminal_or_yes(console, choice)
    client = console.client()
    active, document = documents.read_active(client)
    assert active.revision is not None, "one is active"
    changes = _history_changes(document, prefix, is_wanted=history) if history is not None else {}
    published = document.keys.publish if document.keys else ()
    if publish and not published_keys.absolute_key(prefix).startswith(
        tuple(map(published_keys.absolute_key, published))
    ):
        changes["keys", "publish"] = [*published, prefix]
    if schema is not None or no_schema:
        changes |= _schema_changes(document, prefix, schema)
    files, notes = _edited_files(active, document, changes)
    source = sources.DocumentRef(files=tuple(sources.File(*one) for one in files))
    planned = None if choice.yes or choice.dry_run else review.fetch_plan(client, source, rollout)
    for note in (*notes, *_open_schema_notes(schema)):
        console.message(f"note: {note}")
    if planned is not None and not review.confirm_plan(console, planned, choice):
        return exits.Exit.OK
    request = {
        "source": source,
        "if_revision": active.revision.version.revision,
        "if_generation": active.revision.version.generation,
        "message": choice.message or f"configure the keys under {prefix}",
        "dry_run": choice.dry_run,
        "allow_removals": choice.removal_limit,
        **rollout,
    }
    sender = change.ChangeSubmitter(console, client, choice, "" if choice.dry_run else change.SINCE, planned)
    return sender.execute(f"{api_client.CFG}/apply", request, source)


def _check_prefix(prefix: str) -> None:
    try:
        msgspec.convert(prefix.encode().decode(), model.HistoryPrefix)
    except ValueError:
        hint = key_names.leading_slash_hint(prefix) or "give a short name without braces, or /kv/ for all keys"
        raise errors.UsageError(f"invalid prefix {prefix[:80]!r}", hint=hint) from None


def _open_schema_notes(schema: Mapping[str, Any] | None) -> Iterator[str]:
    if schema is not None and key_tree.subschema(preparation.prepare(schema).schema, [""], lambda *_: False) is True:
        yield (
            'the schema accepts misspelt names; to reject them, set "additionalProperties": false, which is '
            'extra="forbid" in pydantic and forbid_unknown_fields=True in msgspec'
        )


def _history_changes(document: model.Document, prefix: str, *, is_wanted: bool) -> _Changes:
    listed, absolute = list(document.keys.history if document.keys else ()), published_keys.absolute_key(prefix)
    covering = [one for one in listed if absolute.startswith(published_keys.absolute_key(one))]
    if is_wanted:
        return {} if covering else {("keys", "history"): [*listed, prefix]}
    kept = [one for one in listed if not published_keys.absolute_key(one).startswith(absolute)]
    if wider := next((one for one in covering if one in kept), ""):
        raise errors.UsageError(
            f"the history of {prefix} belongs to that of {wider}",
            hint=f"to stop all of it, run `tiercast kv configure {wider} --no-history`",
        )
    return {} if kept == listed else {("keys", "history"): kept or None}


def _schema_changes(document: model.Document, prefix: str, schema: Mapping[str, Any] | None) -> _Changes:
    schemas, absolute = document.keys.schemas if document.keys else {}, upward_keys.absolute(prefix)
    written = next((one for one in schemas if upward_keys.absolute(one) == absolute), prefix)
    overlapping = (one for one in schemas if upward_keys.overlap(upward_keys.absolute(one), absolute.rstrip("/") + "/"))
    if (other := next(overlapping, written)) != written:
        raise errors.UsageError(f"{prefix} overlaps {other}, which has a schema", hint=f"change the schema of {other}")
    is_same = msgspec.json.encode(schema, order="sorted") == msgspec.json.encode(schemas.get(written), order="sorted")
    return {} if is_same else {("keys", "schemas", written): schema}


def _edited_files(
    active: base.Shown, document: model.Document, changes: _Changes
) -> tuple[section_index.Files, list[str]]:
    """Return the files of the new revision, and what their author must know."""
    files = tuple((file.name, file.text) for file in active.files)
    if not changes:
        return files, []
    if documents.is_generated(active, document):
        return _generate(document, changes), []
    if not equivalence.is_source(text for _, text in files):
        return _generate(document, changes), ["the document is converted to tiercast/2, without comments", _OWN_FILES]
    for path, value in changes.items():
        files = key_settings.with_entry(files, path, value)
    return files, [_OWN_FILES]


def _generate(document: model.Document, changes: _Changes) -> section_index.Files:
    """Return a changed document in the standard form, by which later commands know that nobody has written it."""
    data = {"keys": msgspec.to_builtins(document.keys)}
    for path, value in changes.items():
        data = key_settings.with_value(data, path, value)
    keys = msgspec.json.decode(msgspec.json.encode(data.get("keys"), order="sorted"), type=model.Keys | None)
    upgraded = document if document.schema == model.SOURCE_SCHEMA else documents.upgrade_schema(document)
    return ((FILE, document_text.yaml_text(msgspec.structs.replace(upgraded, keys=keys))),)
