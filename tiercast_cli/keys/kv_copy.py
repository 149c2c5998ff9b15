"""Defines `tiercast kv import`, which writes the keys from the JSON lines of `kv export`.

Each line is `{"key": ..., "value": ...}`. If the key or the value is not text, both are encoded as base64. A line
may also have the `types` of folders, which an export of 0.13.0 has as keys of their own. An owned folder has a line of
its own, with its schema and its sections. An import validates the whole file before it writes anything. An import
overwrites a key only if the key has not changed since the user confirmed the import.
`kv_dumps` reads the formats of etcd and Consul.
"""

import base64
import binascii
import collections
import contextlib
import os
import pathlib
from collections.abc import Container, Generator, Iterator, Mapping, Sequence
from typing import BinaryIO, Final, Literal

import click
import msgspec

from tiercast import errors
from tiercast.api import kv as api_kv
from tiercast.common import decoding, key_names, key_secrets, key_types, limits, redaction, wording
from tiercast.connection import api_client, key_requests
from tiercast_cli.console import exits, options, session
from tiercast_cli.console.output import key_lines, printing
from tiercast_cli.keys import kv_dumps, kv_published, kv_requests, kv_writes
from tiercast_cli.keys.settings import kv_checks, kv_folder_copy
lazy from tiercast_core.document import upward_keys

FILE_BYTES: Final = 6 * limits.KV_QUOTA_BYTES + 64 * limits.KV_KEYS  # JSON writes a control character as six bytes
NAMED: Final = 10  # keys that are listed before an overwrite
NAMED_BYTES: Final = 80  # longest part of a key that an error quotes
AWAITED: Final = 100  # folders that an import waits for one by one
AREA: Final = b"/kv/"  # the prefix of relative keys
TYPED_BYTES: Final = 256 * 1024  # of values that leave room for the markers of their types in one transaction

_Write = tuple[bytes, int, bytes | None]


class Line(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """One line of a `tiercast kv export` file. The items that the key-value API returns have the same fields."""

    key: str
    value: str = ""
    encoding: Literal["", "base64"] = ""
    types: dict[str, dict[str, str]] = {}
    """See `key_lines.Types`."""
    secrets: dict[str, dict[str, str]] = {}
    """Likewise, the entries that are `secret`, or `plain` by choice."""


class ImportEntry(msgspec.Struct, frozen=True):
    """A key and value to import. `found` is the key's revision at the time when the import compared the key with
    the file, or 0 if the key did not exist.
    """

    key: bytes
    value: bytes
    found: int = 0


@click.command("import")
@click.argument("source", metavar="FILE", default="-", type=click.Path())
@click.option("--dry-run", is_flag=True, help="Show what would be written without writing anything.")
@options.yes
@kv_writes.write_options
@options.system
def import_(source: str, *, dry_run: bool, yes: bool, writer: kv_writes.Writer) -> int:
    """Write the keys from an export of Tiercast, etcd or Consul.

    FILE is the output of `tiercast kv export`, `etcdctl get --prefix -w json` or `consul kv export`. The format is
    recognised by its content. Warnings list what cannot be carried over, such as leases and flags. If a key from etcd
    or Consul exceeds a limit, the other keys are written and the exit code is 3.

    The import asks for confirmation before it overwrites existing keys. Keys that are not in the file are not
    changed. Outbox entries and reported keys are skipped, because only their servers write them. The schema and the
    sections of an owned folder replace the stored ones. Stages and waiting work as for `kv apply`.
    """
    console = session.current()
    dump = _read(console.stdin) if source == "-" else _read_file(source)
    if not (dump.values or dump.skipped or dump.folders):
        raise errors.UsageError("the file contains no keys", hint="check that the export has succeeded")
    for text in (*dump.notes, *(f"warning: {warning}" for warning in dump.warnings)):
        console.message(text)
    code = exits.Exit.INVALID if dump.has_invalid_keys else exits.Exit.OK
    usage = kv_requests.read_usage(console)
    pairs = _without_server_keys(console, dump.values, usage)
    markers = [key for key in pairs if key_names.is_type_marker(key)]
    pairs = {key: value for key, value in pairs.items() if not key_names.is_type_marker(key)}
    retyping = _compare_markers(console, markers)
    different = _compare_with_store(console, pairs, usage.txn_conditions)
    values = {one.key: one.value for one in different}
    folders = list(filter(None, (kv_folder_copy.compare(console, one, values) for one in dump.folders.values())))
    held = [(one, one.last_keys(values, usage.txn_conditions)) for one in folders]
    last = {key for _, keys in held for key in keys}
    kv_checks.check_each(console, usage, {key: value for key, value in values.items() if key not in last})
    misfits = _check_types(writer, usage, [one for one in different if one.key not in last], markers)
    fresh, changed = [one for one in different if not one.found], [one for one in different if one.found]
    same = len(pairs) - len(different)
    console.message(f"{len(fresh)} new, {len(changed)} to be overwritten, {same} unchanged")
    for line in _describe(dump, changed, folders):
        console.message(line)
    if retyping and (same or any(found for _, found, _ in retyping)):
        console.message("the types and the order of the file replace the stored ones")
    if dry_run:
        return code
    question = "overwrite these keys?" if not folders else "write these changes?"
    if (changed or any(one.stored for one in folders)) and not yes and not console.confirmed(question):
        console.message("nothing was written")
        return exits.Exit.INTERRUPTED
    rest = [one for one in (*fresh, *changed) if one.key not in last]
    followed, result = _write_all(rest, misfits, held, usage.txn_conditions, retyping, writer)
    if result.code:
        return result.code
    summary = [
        f"{key_lines.describe_count(len(different), len(folders))} {'submitted' if result.is_running else 'written'}"
    ]
    if skipped := dump.skipped + len(dump.values) - len(pairs) - len(markers):
        summary.append(f"{skipped} skipped")
    if dump.warnings:
        summary.append(f"with {printing.count(len(dump.warnings), 'warning')}")
    console.message(", ".join(summary))
    prefixes = _group_by_folder([*pairs, *followed] if writer.wait and writer.wait.is_explicit else followed)
    codes = [kv_published.finish_write(console, one, writer.wait, "plain", {"revision": None}) for one in prefixes]
    return next(filter(None, codes), code)


def _group_by_folder(keys: Sequence[bytes]) -> list[str]:
    """Return a prefix for the keys of each top-level folder, so that the programs of other folders are not awaited."""
    groups = collections.defaultdict[bytes, list[bytes]](list)
    for key in keys:
        groups[key.removeprefix(AREA).partition(b"/")[0]].append(key)
    prefixes = map(kv_requests.common_prefix, groups.values() if len(groups) <= AWAITED else [keys])
    return [one.decode(errors="replace").partition("\ufffd")[0] for one in prefixes]


def _describe(
    dump: kv_dumps.Dump, changed: Sequence[ImportEntry], folders: Sequence[kv_folder_copy.Change]
) -> Iterator[str]:
    for one in changed[:NAMED]:
        yield f"  {_name(one.key.removeprefix(AREA) if one.key in dump.relative else one.key)}"
    if len(changed) > NAMED:
        yield f"  {wording.and_more(len(changed) - NAMED)}"
    for folder in folders:
        yield from folder.describe()


# --- the file ---------------------------------------------------------------------------------------------------------


def _read_file(path: str) -> kv_dumps.Dump:
    try:
        with pathlib.Path(path).open("rb") as file:
            return _read(file)
    except OSError as error:
        raise errors.UsageError(f"cannot read {path}: {redaction.reason(error)}") from error


def _read(source: BinaryIO) -> kv_dumps.Dump:
    """Parse a file in any of the formats. Raises `UsageError` if the file is invalid."""
    data, size_bytes = bytearray(source.read(kv_dumps.HEAD_BYTES)), 0
    kv_dumps.reject_snapshot(data)
    with contextlib.suppress(OSError):  # a pipe has no size
        size_bytes = os.fstat(source.fileno()).st_size
    while max(size_bytes, len(data)) <= FILE_BYTES and (part := source.read(limits.KV_PAGE_BYTES)):
        data += part
    if max(size_bytes, len(data)) > FILE_BYTES:
        raise errors.UsageError(f"the file to import is too large (limit {FILE_BYTES} bytes)")
    try:
        text = decoding.document(bytes(data))
    except decoding.NotTextError as error:
        raise errors.UsageError(f"the file to import is {error.message}", hint=error.hint) from None
    return kv_dumps.parse(text) or _parse_lines(text)


def _parse_lines(text: str) -> kv_dumps.Dump:
    """Parse a file that `tiercast kv export` wrote. Raises `UsageError` with the number of the first invalid line."""
    dump = kv_dumps.Dump()
    without_value: list[bytes] = []
    markers = _Markers()
    for number, line in enumerate(text.split("\n"), 1):
        if not line.strip():
            continue
        if isinstance(pair := _parse_line(line, number, markers), key_lines.Folder):
            _add_folder(dump, pair, number)
            continue
        key = _absolute_key(pair.key, number)
        if key in dump.values:
            raise errors.UsageError(f"line {number} of the file repeats the key {_name(pair.key)}")
        dump.values[key] = pair.value
        if key != pair.key:
            dump.relative.add(key)
        if not pair.value and "value" not in msgspec.json.decode(line):
            without_value.append(pair.key)
    kv_dumps.reject_missing_values(without_value)
    dump.values |= dict.fromkeys(markers.to_keys(), b"")
    return dump


def _add_folder(dump: kv_dumps.Dump, line: key_lines.Folder, number: int) -> None:
    folder = _absolute_key(line.folder.encode(), number).decode()
    if not folder.endswith("/"):
        raise errors.UsageError(f"the folder on line {number} of the file does not end with a slash")
    if other := next((one for one in dump.folders if one.startswith(folder[: len(one)])), None):
        raise errors.UsageError(f"the folder on line {number} of the file overlaps {_name(other.encode())}")
    dump.folders[folder] = msgspec.structs.replace(line, folder=folder)


class _Markers:
    """Collects the `types` and the `secrets` of all lines."""

    def __init__(self) -> None:
        self._types, self._secrets = dict[str, key_types.Entries](), dict[str, key_types.Entries]()

    def add(self, line: Line, number: int) -> None:
        for collected, given in ((self._types, line.types), (self._secrets, line.secrets)):
            for name, entries in given.items():
                folder = name if name == key_names.ROOT else _absolute_key(name.encode(), number).decode()
                try:
                    collected.setdefault(folder.removesuffix("/") + "/", {}).update(key_lines.to_codes(entries))
                except KeyError:
                    raise errors.UsageError(f"line {number} of the file has an unknown type") from None

    def to_keys(self) -> list[bytes]:
        secrets = {folder + name: codes for folder, own in self._secrets.items() for name, codes in own.items()}
        types = (one for folder, entries in self._types.items() for one in key_types.to_markers(folder, entries))
        return [one.encode() for one in (*types, *key_secrets.to_markers(secrets))]


def _parse_line(line: str, number: int, markers: _Markers) -> ImportEntry | key_lines.Folder:
    try:
        if '"folder"' in line and "folder" in msgspec.json.decode(line, type=dict[str, msgspec.Raw]):
            return msgspec.json.decode(line, type=key_lines.Folder)
        one = msgspec.json.decode(line, type=Line)
        if one.encoding == "base64":
            key, value = (base64.b64decode(part, validate=True) for part in (one.key, one.value))
        else:
            key, value = one.key.encode(), one.value.encode()
    except binascii.Error:
        raise errors.UsageError(
            f"line {number} of the file is invalid: its key or value is not base64",
            hint="omit `encoding` if the key and value are plain text",
        ) from None
    except (msgspec.MsgspecError, ValueError) as error:
        reason = redaction.reason(error) if line.lstrip().startswith("{") else "it is not a JSON object"
        raise errors.UsageError(
            f"line {number} of the file is invalid: {reason}",
            hint="import the output of `tiercast kv export`, `etcdctl get --prefix -w json` or `consul kv export`; for "
            "a YAML or JSON file of settings, use `tiercast kv apply FILE PREFIX`",
        ) from None
    if len(value) > limits.STORE_VALUE_BYTES:
        raise errors.UsageError(f"the value on line {number} is too large (limit {limits.STORE_VALUE_BYTES} bytes)")
    markers.add(one, number)
    return ImportEntry(key, value)


def _absolute_key(name: bytes, number: int) -> bytes:
    """Validate the key name on line `number` of an import file, and return the absolute key. For an invalid name,
    raises the same error as the coordinator would: `UsageError`, `NotAllowedError` or `TooLargeError`.
    """
    key = name if name.startswith(b"/") else AREA + name
    if key == AREA:
        raise errors.UsageError(f"line {number} of the file has an empty key")
    if not key.startswith(AREA):
        raise errors.NotAllowedError(
            f"the key {_name(key[:NAMED_BYTES])!r} on line {number} is not below /kv/",
            hint=key_names.leading_slash_hint(_name(key[:NAMED_BYTES])),
        )
    if len(key) > limits.STORE_KEY_BYTES:
        raise errors.TooLargeError(
            f"the key on line {number} is too long: {len(key)} bytes (limit {limits.STORE_KEY_BYTES})",
            hint="shorten the key; the prefix /kv/ counts towards its length",
        )
    return key


def _name(key: bytes) -> str:
    return wording.escape_line_breaks(key.decode("utf-8", "backslashreplace"))


# --- the system -------------------------------------------------------------------------------------------------------


def _without_server_keys(
    console: session.Session, values: dict[bytes, bytes], usage: api_kv.Usage
) -> dict[bytes, bytes]:
    """Leave out the keys that only servers write, and say so. An imported entry would be processed a second time."""
    if not usage.server_prefixes and not usage.former_outboxes:
        return values

    matcher = upward_keys.Matcher(usage.server_prefixes, usage.former_outboxes)
    if skipped := list(filter(None, map(matcher.matching_prefix, values))):
        listed = wording.listing([upward_keys.format_key(prefix) for prefix in sorted(set(skipped))])
        console.message(f"skipped {printing.count(len(skipped), 'key')} that only servers write, under {listed}")
    return {key: value for key, value in values.items() if not matcher.matching_prefix(key)}


def _compare_with_store(console: session.Session, values: Mapping[bytes, bytes], at_once: int) -> list[ImportEntry]:
    """Return the keys that do not exist yet or have another value, in the order of the file."""
    revisions: dict[bytes, int | None] = {}  # None for a key that has the file's value
    for count, item in enumerate(_read_stored(console, values, at_once)):
        key = key_requests.key_bytes(item)
        revisions[key] = None if item.data == values[key] else item.mod_revision
        if not count % limits.KV_PAGE_KEYS:
            console.transient(f"comparing {wording.count(len(values), 'key')}: {count:,} found")
    found = ((key, value, revisions.get(key, 0)) for key, value in values.items())
    return [ImportEntry(key, value, revision) for key, value, revision in found if revision is not None]


def _compare_markers(console: session.Session, markers: Sequence[bytes]) -> list[_Write]:
    """Return the writes that replace the markers of each folder for which the file has any."""
    stored: dict[bytes, int] = {}
    for folder in {key_types.folder_of(key.decode(errors="replace")) for key in markers}:
        found = key_requests.read_all_blocking(
            console.client(), {"key": folder + key_names.TYPE_MARKER, "prefix": True}
        )
        stored |= {key_requests.key_bytes(item): item.mod_revision for item in found.types or ()}
    return [(key, stored.get(key, 0), None if key in stored else b"") for key in sorted(stored.keys() ^ set(markers))]


def _check_types(
    writer: kv_writes.Writer, usage: api_kv.Usage, pairs: Sequence[ImportEntry], markers: Sequence[bytes]
) -> set[bytes]:
    """Let the coordinator check the values for applied folders against their stored types, unless they fit types that
    the file brings. Return the keys that do not fit the file's types. An export may have such keys, and must restore in
    an empty folder, so they are written before their types.
    """
    names = [one.decode(errors="replace") for one in markers]
    types, typed = key_types.Types(names), {key_types.folder_of(one).encode() for one in names}
    texts = ((one.key, one.value.decode(errors="replace")) for one in (pairs if typed else ()))
    misfits = {
        key: text for key, text in texts if key_types.is_misfit(text, types.codes(key.decode(errors="replace"), text))
    }
    applied = tuple(one.encode() for one in usage.history_prefixes)
    checked = {
        one.key: one
        for one in pairs
        if one.key in misfits or (one.key.startswith(applied) and one.key[: one.key.rfind(b"/") + 1] not in typed)
    }
    planner = kv_writes.Writer(writer.console, None, urgent=True)
    for batch in kv_requests.batches(checked, {key: one.value for key, one in checked.items()}, usage.txn_conditions):
        writes = [{"key": key, "value": checked[key].value, "revision": checked[key].found} for key in batch]
        planner.submit({"writes": writes, "encoding": "base64"}, is_dry_run=True)
    for warning in types.describe_misfits({key.decode(errors="replace"): text for key, text in misfits.items()}):
        writer.console.message(f"warning: {wording.escape_line_breaks(warning)}")
    return set(misfits)


def _read_prefix(console: session.Session, values: Mapping[bytes, bytes]) -> Generator[api_kv.Item, None, bytes | None]:
    """Yield the file's keys from a read of their common prefix, which is much quicker than reading each key. Give up if
    the prefix has many other keys or the token may not read it, and then return the last key that was read.
    """
    last, room_bytes = b"", limits.KV_PAGE_BYTES + 2 * sum(map(len, values.values()))
    wanted = {"key": key_requests.to_base64(kv_requests.common_prefix(values)), "prefix": True, "encoding": "base64"}
    try:
        for page, _body in key_requests.pages(console.client(), wanted, 2 * len(values)):
            for item in page.items:
                if (last := key_requests.key_bytes(item)) in values:
                    yield item
                room_bytes -= len(item.value)
            if not page.more:
                return None
            if room_bytes < 0:
                break
    except errors.TiercastError as error:
        if api_client.code_of(error) not in {errors.NotAllowedError.code, errors.ConflictError.code}:
            raise
    return last


def _read_stored(console: session.Session, values: Mapping[bytes, bytes], at_once: int) -> Iterator[api_kv.Item]:
    """Yield those of the file's keys that exist."""
    last = (yield from _read_prefix(console, values)) if len(values) > at_once else b""
    if last is None:
        return
    for batch in kv_requests.batches((key for key in values if key > last), values, at_once):
        request = {"success": [{"op": "get", "key": key} for key in batch], "encoding": "base64"}
        responses = kv_requests.post(console, "txn", request).as_(api_kv.Done).responses
        for key, response in zip(batch, responses, strict=True):
            if not response.items and response.more:  # a response is limited to 4 MiB
                ask = key_requests.get("keys", {"key": key_requests.to_base64(key), "encoding": "base64"})
                yield from console.client().call(ask).as_(api_kv.Ranged).items
            yield from response.items


def _write_all(
    pairs: Sequence[ImportEntry],
    misfits: Container[bytes],
    folders: Sequence[tuple[kv_folder_copy.Change, Sequence[bytes]]],
    at_once: int,
    retyping: list[_Write],
    writer: kv_writes.Writer,
) -> tuple[list[bytes], kv_writes.Result]:
    """Write the keys in batches, and then each folder with its last keys. Return the keys and folders on which servers
    or programs may depend, and the last result. If a write fails or goes back, say how many keys are known to be
    written, and stop. Raises `ConflictError` if a key has changed since it was compared with the file.
    """
    console, followed = writer.console, [folder.plan.prefix.encode() for folder, _ in folders]
    total = len(pairs) + sum(len(keys) for _, keys in folders)
    written, result = 0, kv_writes.Result({})
    try:
        for part, markers in (
            ({one.key: one for one in pairs if one.key in misfits}, []),
            ({one.key: one for one in pairs if one.key not in misfits}, retyping),
        ):
            values, left = {key: one.value for key, one in part.items()}, markers
            while left and (not values or len(left) > at_once or sum(map(len, values.values())) > TYPED_BYTES):
                if (result := _write((), left[:at_once], writer)).code:
                    return followed, result
                left = left[at_once:]
            for batch in kv_requests.batches(values, values, at_once):
                console.transient(f"{written:,} of {wording.count(total, 'key')} written")
                if (result := _write([part[key] for key in batch], left, writer)).code:
                    written += len(batch) * result.has_stayed
                    return followed, result
                followed += batch * (result.fields.get("is_followed") is not False)
                written, left = written + len(batch), []
        for folder, keys in folders:
            if (result := kv_folder_copy.write(console, folder, keys, writer)).code:
                written += len(keys) * result.has_stayed
                return followed, result
            written += len(keys)
    finally:
        if written < total:
            console.message(f"the import stopped after writing {written} of {printing.count(total, 'key')}")
    return followed, result


def _write(batch: Sequence[ImportEntry], retyping: Sequence[_Write], writer: kv_writes.Writer) -> kv_writes.Result:
    given = (*((pair.key, pair.found, pair.value) for pair in batch), *retyping)
    writes = [{"key": key, "value": value, "revision": revision} for key, revision, value in given]
    if (result := writer.write({"writes": writes, "encoding": "base64"})) is None:
        raise errors.ConflictError(
            "another client changed a key during the import",
            hint="run the import again; keys that were already written are skipped",
        )
    return result
