"""Defines `tiercast kv apply`, which makes a folder of keys match a file."""

import contextlib
import functools
import pathlib
import shlex
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

import click
import msgspec

from tiercast import errors
from tiercast.api import kv, site_values
from tiercast.common import decoding, key_names, key_tree, key_types, limits, redaction, wording
from tiercast.connection import key_requests
from tiercast_cli.console import options, session
from tiercast_cli.console.output import findings
from tiercast_cli.keys import kv_requests
from tiercast_cli.keys.settings import (
    kv_changes,
    kv_checks,
    kv_file,
    kv_mistakes,
    kv_overwrites,
    kv_passwords,
    kv_schema_file,
    kv_schemas,
    kv_sites_file,
    kv_types,
    sections_size,
    settings_formats,
)
from tiercast_cli.secrets import password_choice
from tiercast_core.document.key_schemas import preparation

_USE_TAGS: Final = (
    "a later file or section removes an earlier value with `!reset`, and replaces a whole mapping with `!override`"
)


class _Input(NamedTuple):
    """The content of the command's files."""

    layers: kv_file.Layers
    sites: kv_file.Layers | None
    change: kv.SchemaChange | None
    prefix: str
    """As the user has typed it."""
    passwords: kv_passwords.Passwords


@click.command(
    epilog=options.examples(
        "tiercast kv apply base.yaml production.yaml shop/ --schema shop.schema.json --prune",
        "sops decrypt production.env | tiercast kv apply - shop/ --yes",
        "tiercast kv apply base.yaml till/ --sites sites.yaml --prune --dry-run --detailed-exitcode",
        "tiercast kv apply base.yaml till/ --yes --stages label:ring=pilot,10%,rest --save-stages",
    )
)
@click.argument("source", metavar="FILE...", nargs=-1, type=click.Path())
@click.argument("prefix")
@click.option("--prune", is_flag=True, help="Delete the keys that the files lack, unless they have a TTL or a lease.")
@click.option(
    "--profile",
    metavar="NAME",
    multiple=True,
    help="In a file of Spring, use this profile instead of spring.profiles.active. The option can be repeated.",
)
@click.option(
    "--input-format",
    type=click.Choice(["env", "properties", "toml", "yaml"]),
    help="Read a FILE that is `-` or a pipe in this format. YAML, JSON and most .env files are recognized without it.",
)
@click.option(
    "--secrets",
    is_flag=True,
    help="Store the entries that look like passwords, and those that refer to them, as the folder's secrets.",
)
@click.option(
    "--plain",
    metavar="NAME",
    multiple=True,
    help="Store this entry as a key, although it looks like a password. The option can be repeated.",
)
@click.option("--schema", metavar="FILE", help="Give the folder this JSON Schema, which makes it an owned folder.")
@click.option("--no-schema", is_flag=True, help="Remove the folder's own schema.")
@click.option(
    "--sites",
    metavar="FILE",
    multiple=True,
    help="Give some sites other values, which this file lists by `label:` and `site:`. The option can be repeated. The "
    "files replace all stored sections, and without the option, those stay.",
)
@click.option(
    "--overwrite",
    is_flag=True,
    help="Allow the files to undo the changes of other accounts. --yes does not confirm that.",
)
@click.option(
    "--save-stages",
    is_flag=True,
    help="Make --stages and --stage-time the defaults for every change of the folder, or remove those if neither is "
    "given. This needs the right to change the folder's schema.",
)
@kv_changes.review_options
@kv_passwords.hiding_lines()
def apply(source: Sequence[str], prefix: str, *, prune: bool, no_schema: bool, **given: Any) -> int:  # noqa: ANN401 `schema`, `sites` and the fields of `Review`
    """Make the keys in the folder PREFIX match YAML, JSON, TOML, .env or .properties files.

    Later files override earlier ones. The command shows the difference, asks for confirmation, and writes the keys, the
    sections and the schema in one transaction. If the difference changes after you have confirmed it, nothing is
    written and the exit code is 4. With --yes, the command plans again. To get a first FILE, run
    `tiercast kv export PREFIX -o yaml`.

    If a new or changed entry looks like a password, the command asks how to store it, or needs --secrets or --plain.
    The folder remembers the answer.

    If programs read the changed values, one site or replica tries them first, and the change goes back if a program
    fails. The command returns when the reachable servers and programs have the settings. The exit code is 5 if a
    program rejects them, 6 after a timeout, and 11 if another write ends the change.
    """
    console, schema, site_files = session.current(), given.pop("schema"), given.pop("sites", ())
    _check_arguments(console, source, prefix, schema, no_schema=no_schema)
    folder = to_folder(prefix)
    text = None if schema is None else msgspec.json.encode(kv_schema_file.read(schema)).decode()
    change = kv.SchemaChange(prefix=folder, text=text) if text or no_schema else None
    profiles = [one.strip() for listed in given.pop("profile", ()) for one in listed.split(",")]
    files = _read_files(console, source, given.pop("input_format", None))
    layers = _read_layers(console, functools.partial(kv_file.read, profiles=profiles), files, folder, text or "")
    if prune and layers.blank and len(source) > 1:
        raise errors.RefusedError(
            f"{layers.blank[0]} is empty, so --prune could delete the keys that it should contain",
            hint="leave out the file, or write {} into it",
        )
    site_files = [_read_file(console, one) for one in site_files]
    sites = _read_layers(console, kv_sites_file.read, site_files, folder, text or "") if site_files else None
    if sites and sites.blank:
        raise errors.RefusedError(
            f"{sites.blank[0]} is empty, so --sites could remove the sections that it should contain",
            hint="leave out the file, or write {} into it",
        )
    answer = password_choice.Answer(given.pop("secrets", False), set(given.pop("plain", ())))
    review = kv_changes.Review(**given)
    content = _Input(layers, sites, change, prefix, kv_passwords.Passwords(console, folder, answer, review))
    make_plan = functools.partial(_plan, console, folder, content, prune=prune, overwrite=given["overwrite"])
    try:
        plan = given["writer"].persist(make_plan)
    except kv_checks.SchemaError as error:
        if isinstance(error, kv_checks.SelectorError) or not (sites or len(source) > 1):
            raise
        raise kv_checks.SchemaError(error.message, hint=f"{error.hint}; {_USE_TAGS}") from None
    if text and plan.schemas.change:
        plan.notes += [f"note: {note}" for note in preparation.prepare(msgspec.json.decode(text)).notes]
    return content.passwords.write(functools.partial(kv_changes.review_and_write, console, plan, make_plan, review))


def _check_arguments(
    console: session.Session, files: Sequence[str], prefix: str, schema: str | None, *, no_schema: bool
) -> None:
    if not files:
        raise errors.UsageError("FILE or PREFIX is missing", hint="give the files first, and then the prefix")
    if not prefix.strip():
        raise errors.UsageError("PREFIX is empty", hint=f"name a folder, or {key_names.ROOT} for all keys")
    if "{site}" in prefix:
        console.message(
            "warning: {site} is a placeholder only in the document, so this folder has that literal name, and no site "
            "reads it; name one site's folder, or use one folder for all sites with --sites"
        )
    if schema is not None and no_schema:
        raise errors.UsageError("--schema and --no-schema cannot be used together")


def _read_layers(
    console: session.Session,
    read: Callable[[Sequence[tuple[str, str]]], kv_file.Layers],
    files: Sequence[tuple[str, str]],
    folder: str,
    schema: str,
) -> kv_file.Layers:
    """Raises `InvalidError`, which quotes the files only if they are known not to contain a password."""
    try:
        return read(files)
    except findings.InvalidError as error:
        may_quote = False
        with contextlib.suppress(errors.TiercastError):
            schemas = schema, *(one.text for one in kv_schemas.read(console, folder).stored)
            may_quote = not any("writeOnly" in text for text in schemas)
        if may_quote:
            raise
        raise findings.InvalidError(list(map(kv_file.without_quotations, error.findings)), {}) from None


def _plan(console: session.Session, folder: str, given: _Input, *, prune: bool, overwrite: bool) -> kv_changes.Plan:
    stored, usage = kv_changes.read_keys(console, folder), kv_requests.read_usage(console)
    plan = kv_changes.Plan(folder, _read_schemas(console, folder, given.change))
    kv_mistakes.check_prefix(given.prefix, stored)
    texts = {item.key.removeprefix(folder): item.value for item in stored.items.values() if not item.encoding}
    wanted = kv_file.to_keys(given.layers, folder, plan.schemas.resulting.stored, texts)
    if prune and not wanted.texts:
        raise errors.RefusedError(
            f"the file contains no keys, so --prune would empty {kv_changes.format_key(folder.encode())}",
            hint="to delete all keys of the folder, use `tiercast kv del PREFIX --prefix`",
        )
    plan.notes += [f"warning: {one}" for one in (wanted.warnings if wanted.texts else ["the file contains no keys"])]
    plan.notes += [f"note: {wording.escape_line_breaks(one)}" for one in _list_notes(given, is_new=not stored.items)]
    codes, wanted = wanted.codes, given.passwords.separate(plan, stored, given.layers.root, wanted)
    sections = _plan_sections(console, plan, given, wanted.texts, usage)
    nested = (name for name, own in wanted.codes.items() if not own.startswith(key_types.STRING))
    same = {name: texts[name] for name in nested if kv_file.is_same_json(texts.get(name, ""), wanted.texts[name])}
    desired = {(folder + name).encode(): text.encode() for name, text in (wanted.texts | same).items()}
    _check_names(folder, desired, usage)
    changes = (kv_changes.KeyChange(key, stored.items.get(key), new) for key, new in desired.items())
    plan.changes += [one for one in changes if one.is_needed]
    plan.kept = [item for key, item in stored.items.items() if desired.get(key) == item.data]
    listed = {*desired, *(one.key for one in plan.changes)}
    others = {key: item for key, item in stored.items.items() if key not in listed}
    others = without_transient(others, usage, plan.notes)
    folders = {(folder + name).encode() for name in key_tree.folders(wanted.texts)}
    unlisted = [key for key, item in others.items() if not _is_placeholder(key, item, folders)]
    if prune:
        plan.changes += [kv_changes.KeyChange(key, others[key], None) for key in unlisted]
    else:
        plan.notes += kv_changes.describe_keys(unlisted, "the file lacks {}, which only --prune would delete")
        kv_mistakes.check_leftovers(
            plan, [others[key] for key in unlisted if not plan.schemas.find_owner(others[key].key)]
        )
    has_schema = any(one.startswith(folder[: len(one)]) for one in usage.schema_prefixes)
    if prune or has_schema or plan.schemas.change:
        kv_changes.check_and_guard(console, plan, usage, stored)
    else:
        plan.add_role_findings(
            kv_checks.check_roles(console, plan.schemas, folder, kv_changes.apply_changes(stored, plan.changes))
        )
    kv_mistakes.check_effects(console, plan)
    answers = given.passwords.add_to_plan(plan, stored, prune=prune)
    schemas = kv_file.index_schemas(folder, plan.schemas.resulting.stored)
    markers = [*kv_types.build_markers(stored, plan, codes, schemas, sections), *answers]
    matcher = kv_changes.match_server_keys(usage)
    kv_types.add_to_plan(
        stored, plan, (one for one in markers if not matcher.matching_prefix(one.encode())), sections or ()
    )
    return _add_context(console, plan, stored, usage, kv_overwrites.Files(desired, given.change, prune, overwrite))


def _list_notes(given: _Input, *, is_new: bool) -> list[str]:
    """With the default prefix of `kv exec`, a program that is used to these files would silently get no value."""
    command = f"tiercast kv exec {shlex.quote(given.prefix)} {given.layers.exec_option} -- COMMAND"
    start = f"to give a program these settings under their own names, run `{command}`"
    return [*given.layers.notes, *([start] if is_new and given.layers.exec_option else [])]


def _add_context(
    console: session.Session,
    plan: kv_changes.Plan,
    stored: kv_changes.Stored,
    usage: kv.Usage,
    files: kv_overwrites.Files,
) -> kv_changes.Plan:
    """Add what a complete plan means for the folder's history and for the changes of others."""
    folder = plan.prefix
    plan.guard = plan.guard or kv.FolderGuard(prefix=folder, revision=stored.revision, count=0, lenient=True)
    plan.starts_history = not folder.startswith(usage.history_prefixes)
    plan.last_change = kv_changes.find_last_change(console, folder) if plan.keeps_keys else None
    if usage.replaces_changes and not plan.keeps_keys:
        plan.restated = kv_overwrites.restate(console, plan, stored, files)
    kv_overwrites.add_to_plan(console, plan)
    return plan


def _plan_sections(
    console: session.Session, plan: kv_changes.Plan, given: _Input, texts: Mapping[str, str], usage: kv.Usage
) -> list[kv_sites_file.Section] | None:
    """Return the new sections, or None if the stored ones stay. Raises `PasswordError` if either has a password."""
    stored = {}
    if (given.sites or given.passwords.has_secrets) and plan.schemas.has_sections(plan.prefix):
        answer = console.client().call(key_requests.get("sites", {"key": plan.prefix})).as_(site_values.FolderSites)
        stored = {one.selector: one.values for one in answer.sections}
    sections = None if given.sites is None else _add_sections(plan, given.sites, texts, stored, usage)
    resulting = stored if sections is None else {one.selector: one.texts for one in sections}
    given.passwords.check_sections(resulting, stored)
    return sections


def _add_sections(
    plan: kv_changes.Plan,
    sites: kv_file.Layers,
    texts: Mapping[str, str],
    stored: Mapping[str, Mapping[str, str]],
    usage: kv.Usage,
) -> list[kv_sites_file.Section]:
    folder, schemas = plan.prefix, plan.schemas.resulting
    if schemas.own_text(folder) is None and not plan.schemas.has_sections(folder):
        owner = schemas.find_owner(folder)
        raise errors.UsageError(
            f"--sites requires an owned folder, but {kv_changes.format_key(folder.encode())} has no schema of its own",
            hint=f"apply the whole folder {kv_changes.format_key(owner.prefix.encode())}" if owner else "add --schema",
        )
    found = kv_sites_file.to_sections(sites, folder, schemas.stored, texts, stored)
    plan.notes += [f"warning: {one}" for one in found.warnings]
    sections = tuple(
        site_values.NewSection(selector=one.selector, values=one.texts, removed=one.removed, optional=one.is_optional)
        for one in found.sections
    )
    if (size_bytes := len(msgspec.json.encode(sections))) > usage.sections_bytes:
        raise errors.TooLargeError(
            f"the sections are too large: {size_bytes} bytes (limit {usage.sections_bytes})", hint=sections_size.HINT
        )
    plan.is_intended = functools.partial(kv_sites_file.is_overridden, sites, folder)
    places = {one.selector: str(one.position) for one in found.sections}
    plan.sections = kv_checks.NewSections(site_values.SectionsChange(prefix=folder, sections=sections), places)
    return found.sections


def _read_schemas(console: session.Session, folder: str, change: kv.SchemaChange | None) -> kv_schemas.Schemas:
    schemas = kv_schemas.read(console, folder)
    if change is None:
        return schemas
    if change.text is None and schemas.own_text(folder) is None:
        console.message("warning: --no-schema removes nothing, because the folder has no schema of its own")
    return schemas.with_change(change)


def to_folder(prefix: str) -> str:
    """Return the absolute name of a folder. It ends in a slash, so that `shop` does not include `shopping/`."""
    return key_names.absolute(prefix).removesuffix("/") + "/"


def _read_files(console: session.Session, sources: Sequence[str], form: str | None) -> list[tuple[str, str]]:
    """Return the name and the text of each file. The name of a pipe gets the suffix of its format."""
    files = [_read_file(console, one) for one in sources]
    is_pipe = [
        one in {"-", "/dev/stdin"} or one.startswith("/dev/fd/") or pathlib.Path(one).is_fifo() for one in sources
    ]
    if form and not any(is_pipe):
        raise errors.UsageError("--input-format applies only to a pipe", hint=f"end the name of the file in .{form}")
    return [
        (settings_formats.name_pipe(name, text, form) if is_renamed else name, text)
        for (name, text), is_renamed in zip(files, is_pipe, strict=True)
    ]


def _read_file(console: session.Session, source: str) -> tuple[str, str]:
    """Return the name and the text of a file."""
    try:
        if source == "-":
            data = console.stdin.read(limits.DOCUMENT_BYTES + 1)
        else:
            with pathlib.Path(source).open("rb") as file:
                data = file.read(limits.DOCUMENT_BYTES + 1)
    except OSError as error:
        raise errors.UsageError(
            f"cannot read {source}: {redaction.reason(error)}", hint="give the files first, and then the prefix"
        ) from error
    name = "<stdin>" if source == "-" else source
    if len(data) > limits.DOCUMENT_BYTES:
        raise errors.TooLargeError(f"{name} is too large (limit {limits.DOCUMENT_BYTES} bytes)")
    try:
        return name, decoding.document(data)
    except decoding.NotTextError as error:
        raise errors.UsageError(f"{name} is {error.message}", hint=error.hint) from None


def _check_names(folder: str, desired: Mapping[bytes, bytes], usage: kv.Usage) -> None:
    """Reject the keys that the coordinator would reject, so that a dry run fails too."""
    if hint := key_names.leading_slash_hint(folder):
        raise errors.NotAllowedError(f"the folder {folder} is not below {key_names.ROOT}", hint=hint)
    for key in desired:
        if len(key) > limits.STORE_KEY_BYTES:
            name = wording.shorten(kv_changes.format_key(key), 80)
            raise errors.TooLargeError(f"the key {name} is too long: {len(key)} bytes (limit {limits.STORE_KEY_BYTES})")
    if foreign := list(filter(kv_changes.match_server_keys(usage).matching_prefix, desired)):
        raise errors.NotAllowedError(f"only their server can write these keys: {kv_changes.list_keys(foreign)}")


def without_transient(stored: Mapping[bytes, kv.Item], usage: kv.Usage, notes: list[str]) -> dict[bytes, kv.Item]:
    """Leave out the keys that programs and servers maintain, and add a note about them."""
    matcher = kv_changes.match_server_keys(usage)
    lasting = {key: item for key, item in stored.items() if not item.lease and not matcher.matching_prefix(key)}
    skipped = [key for key in stored if key not in lasting]
    notes += kv_changes.describe_keys(skipped, "ignored {} with a TTL or a lease, or written by a server")
    return lasting


def _is_placeholder(key: bytes, item: kv.Item, folders: set[bytes]) -> bool:
    """Return whether a stored key only stands for a folder."""
    return item.data == b"" if key.endswith(b"/") else item.data == b"{}" and key in folders
