"""Defines `tiercast kv history` and `tiercast kv revert`."""

import itertools
import shlex
from collections.abc import Sequence

import click
import msgspec

from coordinator.cli import exits, options, session
from coordinator.cli.commands.keys import kv_listing, kv_published, kv_requests
from coordinator.cli.output import printing
from coordinator.host import yes_option
from tiercast import errors
from tiercast.api import kv
from tiercast.common import limits, wording
from tiercast.connection import key_requests

RECENT = 100  # changes of a prefix, unless --limit is given
UNKNOWN = "unknown"
_NOTES = {"delete": "(deleted)", "expire": "(expired)", "gap": "(changes may be missing here)"}


@click.command()
@click.argument("key", default="")
@click.option("--prefix", is_flag=True, help="Treat KEY as a prefix, and show the recent changes of all its keys.")
@click.option(
    "--limit", type=click.IntRange(min=1), default=RECENT, show_default=True, help="Show at most this many changes."
)
@options.system
@printing.output_option("table", "json", "yaml")
def history(key: str, limit: int, form: str, *, prefix: bool) -> int:
    """Show who has changed a key, and its earlier values.

    A key has a history if `keys.history` in the document lists a prefix of the key. The newest change comes first. If a
    single key has no history, or `keys.history` covers no part of the prefix, the exit code is 1.
    """
    console = session.current()
    if not key and not prefix:
        raise errors.UsageError(
            "no key was specified", hint="name a key, or run `tiercast kv history --prefix` to see all recent changes"
        )
    found = key_requests.read_history_blocking(console.client(), key, limit, prefix=prefix)
    if not printing.print_structured(console, form, msgspec.json.encode(found)) and found.entries:
        head = ("REVISION", "TIME", "ACCOUNT", *(("KEY",) if prefix else ()), "VALUE")
        console.say_coloured(printing.table(head, [_row(entry, with_key=prefix) for entry in found.entries]))
    if found.next:
        console.message(f"there are more than {printing.count(limit, 'change')}; raise --limit to see older ones")
    if found.recorded and prefix and not found.entries:
        console.message("no changes have been recorded")
    elif not found.recorded or not found.entries:
        error = key_requests.no_history_error(key, found)
        console.message(f"{error.message}\n  hint: {error.hint}")
        return exits.Exit.OK if found.entries else exits.Exit.UNEXPECTED
    return exits.Exit.OK


def _row(entry: kv.HistoryEntry, *, with_key: bool) -> tuple[str, ...]:
    unknown = "" if entry.type == "gap" else UNKNOWN
    note = _NOTES.get(entry.type, f"({entry.type})")
    if entry.type == "delete" and not entry.revision:
        note = "(deleted or expired)"
    return (
        str(entry.revision or unknown),
        unknown if entry.time is None else wording.format_time(entry.time),
        entry.account or ("" if entry.type == "expire" else unknown),
        *((wording.escape_line_breaks(entry.name),) if with_key else ()),
        kv_listing.format_value(entry.data) if entry.type == "put" else note,
    )


@click.command()
@click.argument("key")
@click.option(
    "--to",
    type=click.IntRange(min=1),
    metavar="REVISION",
    help="Write the value of this revision, as shown by `kv history`.",
)
@click.option(
    "--if-revision",
    type=click.IntRange(min=1),
    metavar="N",
    help="Revert only if the key's newest change is still that of revision N.",
)
@kv_published.wait_options
@options.system
@printing.output_option("plain", "json", "yaml")
@yes_option.accepted
def revert(key: str, to: int | None, if_revision: int | None, form: str, *, wait_s: float | None) -> int:
    """Write a key's previous value again, as a new change.

    For a deleted key, the command restores the last value. If somebody changes the key after the command has read the
    history, nothing is written and the exit code is 4. --wait works as for `kv put`.
    """
    console = session.current()
    found = key_requests.read_history_blocking(console.client(), key, limits.KV_HISTORY_ENTRIES, prefix=False)
    if not found.entries:
        raise key_requests.no_history_error(key, found)
    if if_revision not in {None, found.entries[0].revision}:
        raise _changed_error(key)
    target = _previous_value(key, found) if to is None else _value_at(key, found.entries, to)
    if wait_s is not None:
        kv_published.require_published(console, key, wait_s)
    lease = found.entries[0].lease if target.lease and found.mod_revision else 0
    name = key_requests.to_base64(key_requests.key_bytes(target))
    content = {
        "compare": [{"key": name, "target": "mod", "number": found.mod_revision}],
        "success": [{"op": "put", "key": name, "value": key_requests.to_base64(target.data), "lease": lease}],
        "encoding": "base64",
    }
    answer = kv_requests.post(console, "txn", content)
    if not (done := answer.as_(kv.Done)).succeeded:
        raise _changed_error(key)
    console.message(f"restored the value of revision {target.revision}")
    if target.lease and not lease:
        console.message("warning: that value had a TTL or a lease, but the key now does not expire")
    if wait_s is not None:
        return kv_published.await_delivery(console, key, done, wait_s, form)
    console.say(printing.format_structured(form, answer.body) or f"revision {done.revision}")
    return exits.Exit.OK


def _previous_value(key: str, found: kv.History) -> kv.HistoryEntry:
    is_current = found.mod_revision and found.entries[0].type == "put"
    for entry in itertools.islice(found.entries, 1 if is_current else 0, None):
        if entry.type == "put":
            return entry
        if entry.type not in {"delete", "expire"}:
            raise errors.RefusedError(
                f"the previous value of {_quote(key)} is unknown, because its history has a gap",
                hint=f"choose a value from `tiercast kv history {_quote(key)}`, and give its revision with --to",
            )
    raise errors.NotFoundError(
        f"the history of {_quote(key)} has no earlier value",
        hint=f"to remove the key, run `tiercast kv del {_quote(key)}`",
    )


def _value_at(key: str, entries: Sequence[kv.HistoryEntry], revision: int) -> kv.HistoryEntry:
    for entry in entries:
        if entry.type == "put" and entry.revision == revision:
            return entry
    raise errors.NotFoundError(
        f"the history of {_quote(key)} has no value with the revision {revision}",
        hint=f"choose a value from `tiercast kv history {_quote(key)}`",
    )


def _changed_error(key: str) -> errors.ConflictError:
    return errors.ConflictError(
        f"nothing was reverted, because {_quote(key)} has been changed in the meantime",
        hint=f"run `tiercast kv history {_quote(key)}` to see that change",
    )


def _quote(key: str) -> str:
    return shlex.quote(wording.escape_line_breaks(key))
