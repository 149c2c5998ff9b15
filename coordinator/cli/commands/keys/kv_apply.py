"""Defines `tiercast kv apply`, which makes a folder of keys match a file, and prints a folder as such a file."""

import pathlib
from collections.abc import Mapping
from typing import Any

import click

from coordinator.cli import exits, options, session
from coordinator.cli.commands.keys import kv_changes, kv_checks, kv_file, kv_requests
from tiercast import errors
from tiercast.api import kv
from tiercast.common import decoding, key_names, key_tree, limits, redaction, wording

_USE_LINES = "`tiercast kv export` without -o can copy any keys"


@click.command(
    epilog=options.examples(
        "tiercast kv apply production.yaml shop/ --prune",
        "tiercast kv apply production.yaml shop/ --prune --dry-run --detailed-exitcode",
    )
)
@click.argument("source", metavar="FILE", type=click.Path())
@click.argument("prefix")
@click.option("--prune", is_flag=True, help="Delete the keys that the file lacks, unless they have a TTL or a lease.")
@kv_changes.review_options
def apply(source: str, prefix: str, *, prune: bool, **review: Any) -> int:  # noqa: ANN401 the fields of `Review`
    """Make the keys in the folder PREFIX match a YAML or JSON file.

    The command shows the difference, asks for confirmation, and writes one transaction. If one of those keys has
    changed in the meantime, nothing is written and the exit code is 4. To get a first FILE, run `tiercast kv export
    PREFIX -o yaml`.
    """
    console = session.current()
    if not prefix.strip():
        raise errors.UsageError("PREFIX is empty", hint=f"name a folder, or {key_names.ROOT} for all keys")
    folder, texts = _to_folder(prefix), _read_file(console, source)
    if prune and not texts:
        raise errors.RefusedError(
            f"the file contains no keys, so --prune would empty {kv_changes.format_key(folder.encode())}",
            hint="to delete all keys of the folder, use `tiercast kv del --prefix`",
        )
    if not texts:
        console.message("warning: the file contains no keys")
    desired = {(folder + name).encode(): text.encode() for name, text in texts.items()}
    usage, stored = kv_requests.read_usage(console), kv_changes.read_keys(console, folder)
    _check_names(folder, desired, usage)
    changes = [one for key, new in desired.items() if (one := kv_changes.Change(key, stored.get(key), new)).is_needed]
    others = _without_transient(console, {key: item for key, item in stored.items() if key not in desired}, usage)
    unlisted = [key for key in others if not _is_placeholder(key, others[key], desired)]
    if prune:
        changes += [kv_changes.Change(key, others[key], None) for key in unlisted]
    else:
        kv_changes.note_keys(console, unlisted, "the file lacks {}, which only --prune would delete")
    kept = (key for key, item in stored.items() if not key_names.is_named_after_lease(item.name, item.lease))
    result = {key: stored[key].data for key in set(kept).difference(change.key for change in changes)} | desired
    kv_checks.check_folder(console, usage, folder.encode(), dict(sorted(result.items())))
    return kv_changes.review_and_write(console, folder, changes, kv_changes.Review(**review))


def print_folder(console: session.Session, prefix: str, form: str) -> int:
    """Print a folder as a file for `kv apply`. Raises `RefusedError` if no file can hold the keys."""
    folder = _to_folder(prefix)
    stored = _without_transient(console, kv_changes.read_keys(console, folder), kv_requests.read_usage(console))
    if binary := [key for key, item in stored.items() if item.encoding]:
        raise errors.RefusedError(f"these keys are not text: {kv_changes.list_keys(binary)}", hint=_USE_LINES)
    texts = key_tree.drop_placeholders({item.key.removeprefix(folder): item.value for item in stored.values()})
    try:
        console.raw(kv_file.format_file(texts, form))
    except key_tree.ShapeError as error:
        raise errors.RefusedError(error.message, hint="; ".join(filter(None, (error.hint, _USE_LINES)))) from None
    markers = [key for key, item in stored.items() if item.key.removeprefix(folder) not in texts]
    kv_changes.note_keys(console, markers, "left out {} marking a folder")
    console.message(f"exported {wording.count(len(texts), 'key')}")
    return exits.Exit.OK


def _to_folder(prefix: str) -> str:
    """Return the absolute name of a folder. It ends in a slash, so that `shop` does not include `shopping/`."""
    return key_names.absolute(prefix).removesuffix("/") + "/"


def _read_file(console: session.Session, source: str) -> dict[str, str]:
    try:
        if source == "-":
            data = console.stdin.read(limits.DOCUMENT_BYTES + 1)
        else:
            with pathlib.Path(source).open("rb") as file:
                data = file.read(limits.DOCUMENT_BYTES + 1)
    except OSError as error:
        raise errors.UsageError(
            f"cannot read {source}: {redaction.reason(error)}", hint="give the file first, and then the prefix"
        ) from error
    name = "<stdin>" if source == "-" else source
    if len(data) > limits.DOCUMENT_BYTES:
        raise errors.TooLargeError(f"{name} is too large (limit {limits.DOCUMENT_BYTES} bytes)")
    try:
        return kv_file.parse(name, decoding.document(data))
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


def _without_transient(
    console: session.Session, stored: Mapping[bytes, kv.Item], usage: kv.Usage
) -> dict[bytes, kv.Item]:
    """Leave out the keys that programs and servers maintain, and say so."""
    matcher = kv_changes.match_server_keys(usage)
    lasting = {key: item for key, item in stored.items() if not item.lease and not matcher.matching_prefix(key)}
    skipped = [key for key in stored if key not in lasting]
    kv_changes.note_keys(console, skipped, "ignored {} with a TTL or a lease, or written by a server")
    return lasting


def _is_placeholder(key: bytes, item: kv.Item, desired: Mapping[bytes, bytes]) -> bool:
    """Return whether a stored key only stands for one of the file's folders."""
    if (key.endswith(b"/"), item.data) not in {(True, b""), (False, b"{}")}:
        return False
    return key.endswith(b"/") or any(other.startswith(key + b"/") for other in desired)
