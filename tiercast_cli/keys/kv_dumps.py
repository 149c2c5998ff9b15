"""Reads the output of `etcdctl get -w json` and `consul kv export` for `tiercast kv import`. Does no I/O.

A key gets the name that it would have through the etcd API, which is its own name below `/kv/`. Everything in the file
that the import does not carry over appears in a warning.
"""

import collections
import dataclasses
import re
from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec

from tiercast import errors
from tiercast.common import key_names, limits, redaction, wording
from tiercast_cli.console.output import key_lines

_ETCD, _CONSUL = "etcdctl get --prefix -w json", "consul kv export"
HEAD_BYTES: Final = 20  # that `reject_snapshot` needs
_BOLT_MAGIC: Final = (0xED0CDAED).to_bytes(4, "little")  # follows the first page's header in etcd's database
_ETCD_START: Final = re.compile(r'\s*\{\s*"(header|kvs|count|more)"')
_CONSUL_START: Final = re.compile(r"\s*\[")
_CONSUL_LOCK_FLAGS: Final = frozenset({0x2DDCCBC058A50C18, 0xE0F69A2BAA414DE0})
"""The flags with which Consul's clients mark the keys of locks and semaphores. An export does not show sessions."""
_NAME_CHARACTERS: Final = 80  # longest part of a key that a message quotes
_ROOT: Final = key_names.ROOT.encode()


class _EtcdKey(msgspec.Struct, frozen=True):
    key: bytes
    value: bytes | None = None
    """Absent if the value is empty, and with `--keys-only`."""
    lease: int = 0


class _EtcdResponse(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    header: object = None
    kvs: tuple[_EtcdKey, ...] = ()
    more: bool = False
    count: int = 0


class _StoreGuard(msgspec.Struct, frozen=True):
    """The value of `PREFIX/guard`, with which Tiercast marks a store in etcd."""

    format: int
    cluster: str
    root: str


class _ConsulKey(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    key: str
    flags: int = 0
    value: bytes | None = None
    namespace: str = ""
    partition: str = ""


@dataclasses.dataclass
class Dump:
    """The keys of a file, and what the user must know about them."""

    values: dict[bytes, bytes] = dataclasses.field(default_factory=dict)
    relative: set[bytes] = dataclasses.field(default_factory=set)
    """The keys of `values` that a file in Tiercast's format names without `/kv/`."""
    folders: dict[str, key_lines.Folder] = dataclasses.field(default_factory=dict)
    notes: list[str] = dataclasses.field(default_factory=list)
    warnings: list[str] = dataclasses.field(default_factory=list)
    skipped: int = 0
    """The number of the file's keys that are not in `values`."""
    has_invalid_keys: bool = False
    """Whether keys were skipped because Tiercast cannot store them."""

    def warn(self, keys: Sequence[bytes], text: str) -> None:
        """Add a warning that lists the keys, if there are any. In `text`, `{}` stands for their count."""
        if keys:
            listed = wording.listing(map(_quote, keys[: wording.NAMES_LISTED]), total=len(keys))
            self.warnings.append(f"{text.format(wording.count(len(keys), 'key'))}: {listed}")

    def skip(self, keys: Sequence[bytes], reason: str) -> None:
        """Record that the keys are left out."""
        self.skipped += len(keys)
        self.warn(keys, f"skipped {{}} {reason}")


def reject_snapshot(head: bytes | bytearray) -> None:
    """Raise `UsageError` if a file begins like a snapshot or the database of etcd."""
    if head[HEAD_BYTES - len(_BOLT_MAGIC) : HEAD_BYTES] == _BOLT_MAGIC:
        raise errors.UsageError(
            "the file to import is a snapshot of etcd, not an export of its keys",
            hint="restore it with `etcdutl snapshot restore`, start etcd on the result, and import the output of "
            '`etcdctl get "" --prefix -w json`',
        )


def reject_missing_values(keys: Sequence[bytes]) -> None:
    """Raise `UsageError` if there are any keys."""
    if keys:
        listed = wording.listing(map(_quote, keys[: wording.NAMES_LISTED]), total=len(keys))
        raise errors.UsageError(
            f"the file gives no value for {wording.count(len(keys), 'key')}: {listed}",
            hint='for an empty value, write "value": ""',
        )


def parse(text: str) -> Dump | None:
    """Return the keys of a file from etcd or Consul, or None if the file is in neither format. Raises `UsageError` if
    the file is invalid or incomplete.
    """
    if _ETCD_START.match(text):
        return _from_etcd(_decode(text, _EtcdResponse, _ETCD))
    if _CONSUL_START.match(text):
        return _from_consul(_decode(text, list[dict[str, Any]], _CONSUL))
    return None


def _decode[T](text: str, kind: type[T], command: str) -> T:
    try:
        return msgspec.json.decode(text, type=kind, strict=False)  # etcd's JSON gateway writes numbers as strings
    except (msgspec.MsgspecError, RecursionError) as error:
        raise errors.UsageError(
            f"the file to import is not valid output of `{command}`: {redaction.reason(error)}",
            hint="import the complete and unchanged output of one such command at a time",
        ) from None


def _to_consul_key(written: dict[str, Any], number: int) -> _ConsulKey:
    """Read an entry as Consul does: a field may be missing or null, and base64 may have line breaks."""
    fields = {name: written[name] for name in _ConsulKey.__struct_fields__ if written.get(name) is not None}
    if isinstance(value := fields.get("value"), str):
        fields["value"] = value.replace("\r", "").replace("\n", "")
    if "flags" not in fields and str(fields.get("key")).startswith(key_names.ROOT):
        raise errors.UsageError(
            f"entry {number} of the file has a key of Tiercast, but a JSON array is read as the output of `{_CONSUL}`",
            hint="write one object per line, for example with `jq -c '.[]'`",
        )
    try:
        return msgspec.convert(fields, _ConsulKey, strict=False)
    except msgspec.ValidationError as error:
        raise errors.UsageError(
            f"entry {number} of the file is invalid: {redaction.reason(error)}",
            hint="in Consul's format, each entry has a `key`, and a `value` in base64",
        ) from None


def _from_etcd(response: _EtcdResponse) -> Dump:
    if response.more:
        raise errors.UsageError(
            f"the file to import is incomplete: it has {len(response.kvs):,} of {wording.count(response.count, 'key')}",
            hint=f"run `{_ETCD}` without --limit",
        )
    lasting = [one for one in response.kvs if not one.lease]
    if lasting and all(one.value is None for one in response.kvs):
        raise errors.UsageError(
            "no key in the file to import has a value, as in the output of `etcdctl get --keys-only`",
            hint="export without --keys-only; if all values really are empty, pass the file through "
            "`jq '.kvs[].value = \"\"'`",
        )
    dump = Dump()
    if response.count > len(response.kvs):
        dump.warnings.append(
            f"etcd found {wording.count(response.count, 'key')}, but the file has {len(response.kvs):,}"
        )
    stores = tuple(one.key.removesuffix(b"guard") for one in lasting if _is_store_guard(one))
    own = [one.key for one in response.kvs if one.key.startswith(stores)]
    dump.skip(own, "of Tiercast's own store in etcd, which include its secrets")
    others = [one for one in response.kvs if not one.key.startswith(stores)]
    dump.skip([one.key for one in others if one.lease], "attached to a lease, which cannot be imported")
    _add(dump, ((one.key, one.value or b"") for one in others if not one.lease))
    return dump


def _is_store_guard(key: _EtcdKey) -> bool:
    if not key.key.endswith(b"/guard"):
        return False
    try:
        msgspec.json.decode(key.value or b"", type=_StoreGuard)
    except msgspec.MsgspecError, RecursionError:
        return False
    return True


def _from_consul(objects: Sequence[dict[str, Any]]) -> Dump:
    dump, written = Dump(), [{name.lower(): value for name, value in one.items()} for one in objects]
    entries = [_to_consul_key(one, number) for number, one in enumerate(written, 1)]
    if ignored := sorted({name for one in written for name in one}.difference(_ConsulKey.__struct_fields__)):
        dump.warnings.append(f"ignored unknown fields: {wording.listing(_quote(name.encode()) for name in ignored)}")
    pairs = list(zip(entries, written, strict=True))
    without_value = [one.key.encode() for one, fields in pairs if "value" not in fields and not one.key.endswith("/")]
    reject_missing_values(without_value)
    doubtful = [one.key.encode() for one, fields in pairs if "flags" not in fields and not _is_text(one.value or b"")]
    dump.warn(doubtful, "read the value of {} as base64, as Consul does, but the result is not text")
    locks = [one.key.encode() for one in entries if one.flags in _CONSUL_LOCK_FLAGS]
    dump.skip(locks, "of Consul's locks and semaphores, whose sessions cannot be imported")
    lasting = [one for one in entries if one.flags not in _CONSUL_LOCK_FLAGS]
    _add(dump, ((one.key.encode(), one.value or b"") for one in lasting))
    kept = [one for one in lasting if _ROOT + one.key.encode() in dump.values]
    dump.warn([one.key.encode() for one in kept if one.flags], "dropped the flags of {}, because Tiercast has none")
    dump.warn(
        [one.key.encode() for one in kept if {one.namespace, one.partition} - {"", "default"}],
        "dropped the namespace and partition of {}, because Tiercast has none",
    )
    if folders := sum(one.key.endswith("/") and not one.value for one in kept):
        dump.notes.append(
            f"the file has {wording.count(folders, 'folder')}; a folder becomes a key with an empty value"
        )
    return dump


def _is_text(value: bytes) -> bool:
    return value.decode(errors="replace").encode() == value


def _add(dump: Dump, pairs: Iterable[tuple[bytes, bytes]]) -> None:
    """Add the keys that Tiercast can store, and skip the others. Raises `UsageError` if a key is repeated."""
    invalid: dict[str, list[bytes]] = collections.defaultdict(list)
    for name, value in pairs:
        if _ROOT + name in dump.values:
            raise errors.UsageError(
                f"the file to import repeats the key {_quote(name)}", hint="import one export or namespace at a time"
            )
        if reason := _why_invalid(name, value):
            invalid[reason].append(name)
        else:
            dump.values[_ROOT + name] = value
    for reason, names in invalid.items():
        dump.skip(names, reason)
    dump.has_invalid_keys = bool(invalid)
    if example := next((key for key in dump.values if key.startswith(_ROOT + b"/")), None):
        dump.notes.append(
            f"keys keep their leading slash: {_quote(example.removeprefix(_ROOT))} is {_quote(example)} in Tiercast"
        )


def _why_invalid(name: bytes, value: bytes) -> str:
    if not name:
        return "with an empty name"
    if len(_ROOT + name) > limits.STORE_KEY_BYTES:
        return f"whose name is too long (limit {limits.STORE_KEY_BYTES - len(_ROOT)} bytes)"
    if len(value) > limits.STORE_VALUE_BYTES:
        return f"whose value is too large (limit {limits.STORE_VALUE_BYTES} bytes)"
    return ""


def _quote(key: bytes) -> str:
    name = wording.escape_line_breaks(key.decode("utf-8", "backslashreplace"))
    return wording.shorten(name, _NAME_CHARACTERS) or '""'
