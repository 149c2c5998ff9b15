"""`tiercast kv export` and `import`: keys as lines of JSON, any bytes of them, there and back.

Each line is `{"key": ..., "value": ...}`, in base64 where either is no text. Laws: a file is read and checked whole before
anything is written; a key is overwritten only if it still is what was named.
"""

import base64
import binascii
import pathlib
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, BinaryIO, Final, Literal

import click
import msgspec

from coordinator import errors, limits
from coordinator.apitypes import kv as apitypes_kv
from coordinator.cli import exits, options, session
from coordinator.cli.commands.keys import kv_requests
from coordinator.cli.output import printing
from coordinator.support import decoding, redaction

FILE_BYTES: Final = 2 * limits.KV_QUOTA_BYTES  # base64 and the words around it
AT_ONCE: Final = limits.KV_TXN_OPERATIONS // 2  # a condition and a put of each
NAMED: Final = 10  # of the keys that would be overwritten
NAMED_BYTES: Final = 80  # of a key in a refusal
AREA: Final = b"/kv/"  # of every key that does not begin with /


class Line(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """One key; keys of Tiercast's API have these fields too."""

    key: str
    value: str = ""
    encoding: Literal["", "base64"] = ""


class Pair(msgspec.Struct, frozen=True):
    """One key to write, and at which revision it was found; 0 where there was none."""

    key: bytes
    value: bytes
    found: int = 0


@click.command("export")
@click.argument("prefix", default="")
@options.system
def export(prefix: str) -> int:
    """Print every key that starts with PREFIX, or all keys, as lines of JSON for `tiercast kv import`.

    All are of one revision. Keys under a lease are left out, because they end with it.
    """
    shown = session.current()
    wanted = {"key": kv_requests.coded(prefix.encode()), "prefix": True, "encoding": "base64"}
    count = leased = 0
    for page, _body in kv_requests.pages(shown, wanted):
        for item in page.items:
            if item.lease:
                leased += 1
                continue
            count += 1
            shown.raw(msgspec.json.encode(_line(kv_requests.key_bytes(item), item.data)).decode() + "\n")
    left = f"; left out: {printing.count(leased, 'key')} under a lease" if leased else ""
    shown.message(f"{printing.count(count, 'key')}{left}")
    return exits.Exit.OK


@click.command("import")
@click.argument("source", metavar="FILE", default="-", type=click.Path())
@click.option("--dry-run", is_flag=True, help="Show what would be written, and write nothing.")
@options.yes
@options.system
def import_(source: str, *, dry_run: bool, yes: bool) -> int:
    """Write the keys of a file that `tiercast kv export` made, after a question if that overwrites any.

    Keys that are not in the file do not change.
    """
    shown = session.current()
    if source == "-":
        pairs = _read(shown.stdin)
    else:
        try:
            with pathlib.Path(source).open("rb") as file:
                pairs = _read(file)
        except OSError as wrong:
            raise errors.UsageError(f"cannot read {source}: {redaction.reason(wrong)}") from wrong
    fresh, changed = _compared(shown, pairs)
    same = len(pairs) - len(fresh) - len(changed)
    shown.message(f"{len(fresh)} new, {len(changed)} to be overwritten, {same} the same")
    for one in changed[:NAMED]:
        shown.message(f"  {_name(one.key)}")
    if len(changed) > NAMED:
        shown.message(f"  and {len(changed) - NAMED} more")
    if dry_run:
        return exits.Exit.OK
    if changed and not yes and not shown.confirmed("overwrite them?"):
        shown.message("nothing was written")
        return exits.Exit.INTERRUPTED
    written = 0
    for batch in _batches([*fresh, *changed]):
        _write(shown, batch, written)
        written += len(batch)
    shown.message(f"{printing.count(written, 'key')} written")
    return exits.Exit.OK


# --- the file ---------------------------------------------------------------------------------------------------------


def _line(key: bytes, value: bytes) -> Line:
    try:
        return Line(key.decode(), value.decode())
    except UnicodeDecodeError:
        return Line(kv_requests.coded(key), kv_requests.coded(value), "base64")


def _read(source: BinaryIO) -> list[Pair]:
    """Raises `UsageError` with the number of the line that is wrong."""
    data = source.read(FILE_BYTES + 1)
    if len(data) > FILE_BYTES:
        raise errors.UsageError(f"the file is too large (have {FILE_BYTES} bytes)")
    try:
        text = decoding.document(data)
    except decoding.NotTextError as wrong:
        raise errors.UsageError(f"the file is {wrong.message}", hint=wrong.hint) from None
    found: dict[bytes, Pair] = {}
    for number, line in enumerate(text.split("\n"), 1):
        if not line.strip():
            continue
        pair = _parsed(line, number)
        key = _checked(pair.key, number)
        if key in found:
            raise errors.UsageError(f"line {number} names a key again ({_name(pair.key)})")
        found[key] = pair
    return list(found.values())


def _parsed(line: str, number: int) -> Pair:
    try:
        one = msgspec.json.decode(line, type=Line)
        if one.encoding == "base64":
            key, value = (base64.b64decode(part, validate=True) for part in (one.key, one.value))
        else:
            key, value = one.key.encode(), one.value.encode()
    except binascii.Error:
        raise errors.UsageError(
            f"line {number} is no key: its key or value is not base64",
            hint="leave `encoding` out where they are text",
        ) from None
    except (msgspec.MsgspecError, ValueError) as wrong:
        raise errors.UsageError(
            f"line {number} is no key: {redaction.reason(wrong)}",
            hint="write it as `tiercast kv export` does",
        ) from None
    if len(value) > limits.STORE_VALUE_BYTES:
        raise errors.UsageError(
            f"the value of line {number} is too large (have {limits.STORE_VALUE_BYTES} bytes)"
        )
    return Pair(key, value)


def _checked(name: bytes, number: int) -> bytes:
    """The whole key of this name. Raises `UsageError`, `NotAllowedError`, `TooLargeError`, as MIC does."""
    key = name if name.startswith(b"/") else AREA + name
    if key == AREA:
        raise errors.UsageError(f"line {number} has an empty key")
    if not key.startswith(AREA):
        raise errors.NotAllowedError(
            f"the key of line {number} is not below /kv/ (got {_name(key[:NAMED_BYTES])!r})",
            hint="app/leader is /kv/app/leader",
        )
    if len(key) > limits.STORE_KEY_BYTES:
        raise errors.TooLargeError(
            f"the key of line {number} is too long (got {len(key)} bytes, have {limits.STORE_KEY_BYTES})",
            hint="the name counts with /kv/",
        )
    return key


def _name(key: bytes) -> str:
    return key.decode("utf-8", "backslashreplace")


# --- the system -------------------------------------------------------------------------------------------------------


def _batches(pairs: Iterable[Pair]) -> Iterator[tuple[Pair, ...]]:
    """As many as one transaction takes."""
    batch: list[Pair] = []
    size = 0
    for one in pairs:
        more = 2 * len(AREA + one.key) + len(one.value)
        if batch and (len(batch) == AT_ONCE or size + more > limits.KV_TXN_BYTES):
            yield tuple(batch)
            batch, size = [], 0
        batch.append(one)
        size += more
    if batch:
        yield tuple(batch)


def _compared(shown: session.Session, pairs: Sequence[Pair]) -> tuple[list[Pair], list[Pair]]:
    """Those that are new, and those whose value is another one now."""
    fresh: list[Pair] = []
    changed: list[Pair] = []
    for batch in _batches(pairs):
        gets = [{"op": "get", "key": kv_requests.coded(one.key)} for one in batch]
        answer = _txn(shown, {"success": gets})
        for pair, response in zip(batch, answer.responses, strict=True):
            item = next(iter(response.items), None)
            if item is None and response.more:  # an answer has room for 4 MiB
                asked = kv_requests.get("keys", {"key": kv_requests.coded(pair.key), "encoding": "base64"})
                item = next(iter(shown.client().call(asked).as_(apitypes_kv.Ranged).items), None)
            if item is None:
                fresh.append(pair)
            elif item.data != pair.value:
                changed.append(msgspec.structs.replace(pair, found=item.mod_revision))
    return fresh, changed


def _write(shown: session.Session, batch: Sequence[Pair], before: int) -> None:
    """Raises `ConflictError` where one of them is not what it was."""
    wanted = {
        "compare": [
            {"key": kv_requests.coded(one.key), "target": "mod", "number": one.found} for one in batch
        ],
        "success": [
            {"op": "put", "key": kv_requests.coded(one.key), "value": kv_requests.coded(one.value)}
            for one in batch
        ],
    }
    if not _txn(shown, wanted).succeeded:
        raise errors.ConflictError(
            f"a key was changed meanwhile: {before} are written, the rest is as it was",
            hint="import again: what is written already is passed over",
        )


def _txn(shown: session.Session, asked: dict[str, Any]) -> apitypes_kv.Done:
    return kv_requests.post(shown, "txn", {**asked, "encoding": "base64"}).as_(apitypes_kv.Done)
