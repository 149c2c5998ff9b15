"""Shows a set of changes to keys, asks for confirmation, and writes them in one transaction.

Invariant: either all changes are written at one revision, or none. Each change requires that its key is still as shown.
"""

import collections
import dataclasses
import json
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

import click
import msgspec

from coordinator.cli import exits, options, session
from coordinator.cli.commands.keys import kv_published, kv_requests
from coordinator.cli.output import printing
from coordinator.config import upward_keys
from coordinator.config.changes import line_diff, text_rendering
from tiercast import errors
from tiercast.api import kv
from tiercast.common import key_names, limits, wording
from tiercast.connection import key_requests

INLINE_CHARACTERS: Final = 100  # a longer value is shown below its key
_SIGNS: Final = {"create": "+", "update": "~", "delete": "-"}
_COLOURS: Final = {"+": "32", "~": "33", "-": "31", "@": "36"}


class Change(NamedTuple):
    """The change of one absolute key. `old` is None for a new key, and `new` is None for a deletion."""

    key: bytes
    old: kv.Item | None
    new: bytes | None

    @property
    def action(self) -> str:
        return "create" if self.old is None else "delete" if self.new is None else "update"

    @property
    def old_value(self) -> bytes | None:
        return None if self.old is None else self.old.data

    @property
    def is_needed(self) -> bool:
        return self.old_value != self.new or (self.old is not None and self.old.lease != 0)

    @property
    def revision(self) -> int:
        return 0 if self.old is None else self.old.mod_revision


@dataclasses.dataclass(frozen=True)
class Review:
    """The values of `review_options`."""

    form: str
    dry_run: bool
    detailed_exitcode: bool
    yes: bool
    wait_s: float | None


review_options: Final = options.combine(
    options.dry_run,
    click.option("--detailed-exitcode", is_flag=True, help="Exit with code 2 if there are changes."),
    options.yes,
    kv_published.wait_options,
    options.system,
    printing.output_option("plain", "json", "yaml"),
)


def read_keys(console: session.Session, key: str, *, prefix: bool = True) -> dict[bytes, kv.Item]:
    """Return the keys with a prefix, all at one revision."""
    items = key_requests.read_all_blocking(console.client(), {"key": key, "prefix": prefix}).items
    return {key_requests.key_bytes(item): item for item in items}


def match_server_keys(usage: kv.Usage) -> upward_keys.Matcher:
    """Return the matcher for the keys that only servers write."""
    return upward_keys.Matcher(usage.server_prefixes, usage.former_outboxes)


def format_key(key: bytes) -> str:
    """Format an absolute key as a user would type it."""
    name = key.decode(errors="backslashreplace")
    relative = name.removeprefix(key_names.ROOT)
    return text_rendering.escape_invisible(relative if relative[:1] not in {"", "/"} else name)


def list_keys(keys: Sequence[bytes], limit: int = 20) -> str:
    return wording.listing(map(format_key, sorted(keys)[:limit]), limit, total=len(keys))


def note_keys(console: session.Session, keys: Sequence[bytes], text: str) -> None:
    """Print a message that lists the keys, if there are any. In `text`, `{}` stands for their count."""
    if keys:
        console.message(f"{text.format(wording.count(len(keys), 'key'))}: {list_keys(keys, wording.NAMES_LISTED)}")


def review_and_write(console: session.Session, prefix: str, changes: Sequence[Change], review: Review) -> int:
    """Return the command's exit code. Raises `TooLargeError` if the changes do not fit into one transaction, and
    `ConflictError` if one of their keys has changed.
    """
    changes = sorted(changes)
    _check_size(changes)
    if review.wait_s is not None:
        kv_published.require_published(console, prefix, review.wait_s)
    will_write = bool(changes) and not review.dry_run
    if review.form == "plain":
        console.say(_format_changes(changes), paint=_colourise)
    elif will_write and not review.yes:
        console.message(_format_changes(changes), paint=_colourise)
    if will_write and not review.yes and not console.confirmed("write these changes?"):
        console.message("nothing was written")
        return exits.Exit.INTERRUPTED
    code = exits.Exit.CHANGES if changes and review.detailed_exitcode else exits.Exit.OK
    result: dict[str, Any] = {"changes": [_to_json(change) for change in changes], "revision": None}
    if will_write:
        done = _write(console, prefix, changes)
        if review.wait_s is not None:
            return kv_published.await_delivery(console, prefix, done, review.wait_s, review.form, result) or code
        result["revision"] = done.revision
    if not printing.print_structured(console, review.form, msgspec.json.encode(result)) and will_write:
        console.say(f"revision {result['revision']}")
    return code


def _check_size(changes: Sequence[Change]) -> None:
    hint = "nothing was written; change one folder at a time, or use `tiercast kv import`, which is not atomic"
    if len(changes) > limits.KV_TXN_CONDITIONS:
        raise errors.TooLargeError(
            f"too many changes for one transaction: {_count(changes)} (limit {limits.KV_TXN_CONDITIONS} keys)",
            hint=hint,
        )
    if (size := sum(2 * len(change.key) + len(change.new or b"") for change in changes)) > limits.KV_TXN_BYTES:
        raise errors.TooLargeError(
            f"the changes are too large for one transaction: {size} bytes (limit {limits.KV_TXN_BYTES})", hint=hint
        )


def _write(console: session.Session, prefix: str, changes: Sequence[Change]) -> kv.Done:
    done = kv_requests.write_if_unchanged(console, [(change.key, change.revision, change.new) for change in changes])
    if done.succeeded:
        return done
    current = {key: item.mod_revision for key, item in read_keys(console, prefix).items()}
    changed = [change.key for change in changes if current.get(change.key, 0) != change.revision]
    raise errors.ConflictError(
        f"nothing was written, because another client has changed {list_keys(changed) or 'one of the keys'}",
        hint="run the command again to see the new difference",
    )


# --- output -----------------------------------------------------------------------------------------------------------


def _count(changes: Sequence[Change]) -> str:
    counts = collections.Counter(change.action for change in changes)
    return ", ".join(f"{counts[action]:,} to {action}" for action in _SIGNS)


def _format_changes(changes: Sequence[Change]) -> str:
    lines = [line for change in changes for line in _format_change(change)]
    return "\n".join((*lines, _count(changes))) if changes else "no changes"


def _format_change(change: Change) -> Iterator[str]:
    head = f"{_SIGNS[change.action]} {format_key(change.key)}"
    note = " (will no longer expire)" if change.old and change.old.lease and change.new is not None else ""
    old, new = (
        None if data is None else data.decode(errors="backslashreplace") for data in (change.old_value, change.new)
    )
    texts = [text for text in (old, new) if text is not None]
    if all(len(text) <= INLINE_CHARACTERS and "\n" not in text.strip() for text in texts):
        yield f"{head}: {' -> '.join(map(_format_value, texts))}{note}"
        return
    yield f"{head}:{note}"
    end = -1 if all(text.endswith("\n") for text in texts) else None
    for line in line_diff.unified(*(() if text is None else text[:end].split("\n") for text in (old, new))):
        yield f"    {text_rendering.escape_invisible(line)}"


def _format_value(text: str) -> str:
    """Quote a value if its extent would be unclear."""
    is_clear = text and text == text.strip() and text.isprintable() and "->" not in text and not text.startswith('"')
    return text if is_clear else text_rendering.escape_invisible(json.dumps(text, ensure_ascii=False))


def _colourise(line: str) -> str:
    code = _COLOURS.get(line.removeprefix("    ")[:1])
    return f"\x1b[{code}m{line}\x1b[0m" if code else line


def _to_json(change: Change) -> dict[str, str | None]:
    parts = {"key": change.key, "old": change.old_value, "new": change.new}
    try:
        fields = {name: None if data is None else data.decode() for name, data in parts.items()}
    except UnicodeDecodeError:
        fields = {name: None if data is None else key_requests.to_base64(data) for name, data in parts.items()}
        fields["encoding"] = "base64"
    return {"action": change.action, **fields}
