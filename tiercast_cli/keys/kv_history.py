"""Defines `tiercast kv history`, `kv revert` and `kv drop-history`."""

import itertools
import shlex
from collections.abc import Sequence
from typing import Any

import click
import msgspec

from tiercast import errors
from tiercast.api import kv, staged_changes
from tiercast.common import durations, key_names, limits, wording
from tiercast.connection import key_requests
from tiercast_cli.console import exits, options, session
from tiercast_cli.console.output import printing
from tiercast_cli.keys import kv_listing, kv_requests, kv_writes
from tiercast_cli.keys.settings import kv_changes, kv_nulls, kv_rewind, kv_schemas, kv_sites, kv_stages

RECENT = 100  # changes of a prefix, unless --limit is given
UNKNOWN = "unknown"
_ACTIONS = {"create": "added", "update": "changed", "delete": "removed", "move": "moved"}
_NOTES = {"delete": "(deleted)", "expire": "(expired)", "gap": "(changes may be missing here)"}


@click.command()
@click.argument("key", default="")
@click.option("--prefix", is_flag=True, help="Treat KEY as a prefix, and show the recent changes of all its keys.")
@click.option(
    "--limit", type=click.IntRange(min=1), default=RECENT, show_default=True, help="Show at most this many changes."
)
@click.option("--site", metavar="NAME", help="Show the values that this site has had, with their sections.")
@options.system
@printing.output_option("table", "json", "yaml")
def history(key: str, limit: int, form: str, *, prefix: bool, site: str | None = None) -> int:
    """Show who has changed a key, and its earlier values.

    A folder has a history from its first `kv apply` or staged change, or after `kv configure PREFIX --history`. The
    newest change comes first. If a single key has no history, or no part of the prefix has one, the exit code is 1.
    """
    console = session.current()
    if not key and not prefix:
        raise errors.UsageError(
            "no key was specified", hint="name a key, or run `tiercast kv history --prefix` to see all recent changes"
        )
    kv_sites.reject_empty(site)
    found = key_requests.read_history_blocking(console.client(), key, limit, prefix=prefix, site=site or "")
    if not printing.print_structured(console, form, msgspec.json.encode(found)) and found.entries:
        head = ("REVISION", "TIME", "ACCOUNT", *(("KEY",) if prefix else ()), "VALUE", *(("SECTION",) if site else ()))
        schemas = kv_schemas.read(console, key)
        console.say_coloured(printing.table(head, [_row(entry, schemas, with_key=prefix) for entry in found.entries]))
        folders = {key_names.absolute(key), *(one.prefix for one in schemas.stored if one.staged)}
        staged = (kv_stages.find_last(console, one).change for one in sorted(folders) if prefix or site)
        for last in {one.id: one for one in staged if one is not None}.values():
            console.message("\n".join(kv_stages.describe_history(last)))
    if found.next:
        console.message(f"there are more than {printing.count(limit, 'change')}; raise --limit to see older ones")
    may_undo = prefix and not site and console.terminal and form == "table"
    if may_undo and found.entries and (newest := found.entries[0].revision):
        command = kv_requests.format_revert(console, key, f"--prefix --to {newest - 1}")
        console.message(f"to undo a change and all later ones, go to the revision before it: `{command}`")
    if found.recorded and prefix and not found.entries:
        console.message("no changes have been recorded")
    elif not found.recorded or not found.entries:
        error = key_requests.no_history_error(key, found)
        console.message(f"{error.message}\n  hint: {error.hint}")
        return exits.Exit.OK if found.entries else exits.Exit.UNEXPECTED
    return exits.Exit.OK


def _row(entry: kv.HistoryEntry, schemas: kv_schemas.Schemas, *, with_key: bool) -> tuple[str, ...]:
    unknown = "" if entry.type == "gap" else UNKNOWN
    note = _NOTES.get(entry.type, f"({entry.type})")
    if entry.type == "delete" and not entry.revision:
        note = "(deleted or expired)"
    if entry.type in {"schema", "sections"}:
        note = f"({entry.type} {'set' if entry.value else 'removed'})"
    if entry.sections:
        changes = (f"{one.selector} {_ACTIONS.get(one.action, one.action)}" for one in entry.sections)
        note = wording.escape_line_breaks(f"({wording.listing(changes)})")
    section = entry.section or ("base" if entry.type == "put" else "")
    return (
        str(entry.revision or unknown),
        unknown if entry.time is None else wording.format_time(entry.time),
        entry.account or ("" if entry.type == "expire" else unknown),
        *((wording.escape_line_breaks(entry.name),) if with_key else ()),
        kv_listing.format_value(entry, schemas) if entry.type == "put" else note,
        *(() if entry.section is msgspec.UNSET else (wording.escape_line_breaks(section),)),
    )


@click.command(
    epilog=options.examples("tiercast kv revert shop/mode", "tiercast kv revert shop/ --prefix --to 2027-01-05T09:00Z")
)
@click.argument("key")
@click.option("--prefix", is_flag=True, help="Treat KEY as a prefix, and return all its keys to their state at --to.")
@click.option("--to", metavar="REVISION|TIME", help="Go back to a revision of `kv history`, to a time, or by 15m.")
@click.option(
    "--if-revision",
    type=click.IntRange(min=1),
    metavar="N",
    help="Revert only if the key's newest change is still that of revision N.",
)
@kv_changes.review_options
def revert(key: str, to: str | None, if_revision: int | None, *, prefix: bool, **fields: Any) -> int:  # noqa: ANN401 those of `Review`
    """Write the earlier value of a key, or of all keys with a prefix, as a new change.

    For a deleted key, the command restores the last value. With --prefix or a time, it shows the difference, asks for
    confirmation, and writes one transaction. If somebody changes a key in the meantime, nothing is written and the exit
    code is 4. --prefix also restores the schema and the sections of an owned folder. Stages and waiting work as for
    `kv apply`.

    If the last change of the key has gone back by itself, the command writes nothing without --to, and succeeds. If
    that change is still on trial, the key leaves it.
    """
    console, review = session.current(), kv_changes.Review(**fields)
    target = {} if to is None else kv_rewind.parse_target(to, console.clock.wall())
    if not prefix and "time_ms" not in target:
        while (code := _revert_key(console, key, target.get("revision"), if_revision, review)) is None:
            pass
        return code
    key_names.reject_empty_prefix(key)
    if not target:
        if _report_return(console, kv_stages.find_last(console, key), review.form):
            return exits.Exit.OK
        raise errors.UsageError("--prefix requires --to", hint=f"run `tiercast kv history {_quote(key)} --prefix`")
    if if_revision is not None:
        raise errors.UsageError("--if-revision cannot be used with --prefix or a time")
    return kv_rewind.rewind(console, key, target, review, prefix=prefix)


def _report_return(console: session.Session, last: staged_changes.Found, form: str) -> bool:
    """Say so if the last change has gone back. A revert would then restore its values, or undo a good change."""
    if last.change is None or not last.has_gone_back:
        return False
    cause = wording.escape_line_breaks(last.change.cause)
    console.message(
        f"nothing was written, because the last change, by {last.change.author}, has already gone back: {cause}"
    )
    console.message("  hint: to restore another value, give its revision with --to")
    printing.print_structured(console, form, msgspec.json.encode({"revision": None, "staged": last.change}))
    return True


def _revert_key(
    console: session.Session, key: str, to: int | None, if_revision: int | None, review: kv_changes.Review
) -> int | None:
    """Return the exit code, or None if the command has waited for another change, and must begin again."""
    writer, last, is_key = review.writer, staged_changes.Found(), not key.endswith("/")
    found = writer.persist(
        lambda: key_requests.read_history_blocking(console.client(), key, limits.KV_HISTORY_ENTRIES, prefix=False)
    )
    if to is None:  # after the history, whose revision then guards against a change that goes back in between
        last = writer.persist(lambda: kv_stages.find_last(console, key, key=is_key, values=True))
    if _report_return(console, last, review.form):
        return exits.Exit.OK
    running = last.change if last.change and last.change.state == staged_changes.RUNNING else None
    if running is not None and if_revision is None and _is_on_trial(console, key, running):
        return _leave_trial(console, key, running, found, review)
    if running is not None and not (review.dry_run or writer.urgent):
        writer.await_end(running)
        return None
    if (code := _restore(console, key, found, to, if_revision, review)) is not None:
        return code
    if to is None and writer.persist(lambda: kv_stages.find_last(console, key, key=is_key)).has_gone_back:
        return None
    raise _changed_error(key)


def _is_on_trial(console: session.Session, key: str, running: staged_changes.Change) -> bool:
    """A coordinator of 0.13.0 would let the change pass before it takes another write. The history of a deferred
    change is not that of its stages, so a revert waits for the change.
    """
    is_changed = any((one.key, one.section) == (key_names.absolute(key), "") for one in running.values)
    return is_changed and not running.is_deferred and kv_requests.read_usage(console).replaces_changes


def _leave_trial(
    console: session.Session, key: str, running: staged_changes.Change, found: kv.History, review: kv_changes.Review
) -> int | None:
    """Give a key on trial the value that it had before. Return None if the change has advanced in the meantime."""
    name = key_names.absolute(key)
    stored = review.writer.persist(lambda: kv_changes.read_keys(console, key, prefix=False)).items.get(name.encode())
    revision, value = (stored.mod_revision, stored.data) if stored else (0, None)
    if running.is_written:
        if found.entries and found.entries[0].revision != running.revision:
            if found.entries[0].revision < running.revision:
                return None
            raise _changed_error(key)
        is_new = any(one.old is None for one in running.values if (one.key, one.section) == (name, ""))
        revision, value = found.mod_revision, None if is_new else _previous_value(key, found).data
    elif revision != found.mod_revision:
        return None
    if review.dry_run:
        console.say(f"the value of {_quote(key)} that {running.author} has on trial would go back")
        return exits.Exit.CHANGES if review.detailed_exitcode else exits.Exit.OK
    request = {"writes": [{"key": name.encode(), "value": value, "revision": revision}], "encoding": "base64"}
    if (result := review.writer.write(request)) is None:
        return None
    code = exits.Exit.CHANGES if review.detailed_exitcode else exits.Exit.OK
    return review.writer.finish(key, result, review.form, is_single=True) or code


def _restore(
    console: session.Session,
    key: str,
    found: kv.History,
    to: int | None,
    if_revision: int | None,
    review: kv_changes.Review,
) -> int | None:
    """Return the exit code, or None if the key has changed since `found`."""
    if not found.entries:
        raise key_requests.no_history_error(key, found)
    if if_revision not in {None, found.entries[0].revision}:
        raise _changed_error(key)
    target = _previous_value(key, found) if to is None else _value_at(key, found.entries, to)
    newest, name = found.entries[0], key_requests.key_bytes(target)
    is_same = bool(found.mod_revision) and newest.type == "put" and newest.data == target.data
    lease = _choose_lease(key, found, target)
    if review.dry_run:
        plan = kv_changes.Plan(key_names.absolute(key), kv_schemas.read(console, key))
        stored = kv_changes.read_keys(console, key, prefix=False).items.get(name)
        plan.changes += [] if is_same else [kv_changes.KeyChange(name, stored, target.data)]
        return kv_changes.review_and_write(console, plan, lambda: plan, review)
    if lease:
        result = _put_at_once(console, found.mod_revision, target, lease)
    else:
        write = {"key": name, "value": target.data, "revision": found.mod_revision}
        request = {"writes": [write, *kv_nulls.plan_retyping(console, name, target)], "encoding": "base64"}
        result = review.writer.write(request) if if_revision is None else review.writer.write_if(request)
    if result is None:
        return None
    if not (result.code or result.is_running):
        console.message(f"restored the value of revision {target.revision}")
    if is_same:
        _warn_of_same_value(console, key, found.entries)
    code = exits.Exit.CHANGES if review.detailed_exitcode and not is_same else exits.Exit.OK
    return review.writer.finish(key, result, review.form, is_single=True) or code


def _choose_lease(key: str, found: kv.History, target: kv.HistoryEntry) -> int:
    """A value that expired keeps the key's present lease. Raises `RefusedError` if the key has none."""
    if not target.lease:
        return 0
    if found.mod_revision and found.entries[0].lease:
        return found.entries[0].lease
    raise errors.RefusedError(
        f"nothing was reverted, because the value of revision {target.revision} had a TTL or a lease, and would now "
        "never expire",
        hint=f"write it again with `tiercast kv put`, with --ttl if it should expire; or choose another value from "
        f"`tiercast kv history {_quote(key)}`, and give its revision with --to",
    )


def _put_at_once(
    console: session.Session, revision: int, target: kv.HistoryEntry, lease: int
) -> kv_writes.Result | None:
    name = key_requests.key_bytes(target)
    content = {
        "compare": [{"key": name, "target": "mod", "number": revision}],
        "success": [{"op": "put", "key": name, "value": target.data, "lease": lease}],
        "encoding": "base64",
    }
    fields = msgspec.json.decode(kv_requests.post(console, "txn", content).body)
    return kv_writes.Result(fields) if fields.get("succeeded", True) else None


def _warn_of_same_value(console: session.Session, key: str, entries: Sequence[kv.HistoryEntry]) -> None:
    console.message("warning: the value has not changed, because the key already had that value")
    kept = entries[: limits.KV_HISTORY_ENTRIES - 1]  # the revert has displaced the oldest entry of a full history
    if other := next((one for one in kept if one.type == "put" and one.data != entries[0].data), None):
        command = kv_requests.format_revert(console, key, f"--to {other.revision}")
        console.message(f"  hint: to restore the last different value, run `{command}`")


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


@click.command("drop-history")
@click.argument("prefix")
@click.option("--older-than", type=options.Duration(), help="Keep what is needed to revert by this much, such as 7d.")
@options.yes
@options.system
@printing.output_option("plain", "json", "yaml")
def drop_history(prefix: str, older_than: float | None, form: str, *, yes: bool) -> int:
    """Free quota by removing the history of the keys with PREFIX, which is /kv/ for all keys.

    The keys keep their values. This needs an administrator, and cannot be undone.
    """
    console = session.current()
    key_names.reject_empty_prefix(prefix)
    age = f" that is older than {durations.format_duration(older_than)}" if older_than else ""
    if not yes and not console.confirmed(f"remove all history under {prefix}{age}?"):
        console.message("nothing was removed")
        return exits.Exit.INTERRUPTED
    answer = kv_requests.post(console, "drop-history", {"prefix": prefix, "older_than_s": older_than or 0.0})
    dropped = answer.as_(kv.DroppedHistory)
    entries = wording.count(dropped.entries, "history entry", "history entries")
    summary = f"removed {entries}, which freed {printing.format_size(dropped.size_bytes)}"
    console.say(printing.format_structured(form, answer.body) or summary)
    return exits.Exit.OK


def _changed_error(key: str) -> errors.ConflictError:
    return errors.ConflictError(
        f"nothing was reverted, because {_quote(key)} has been changed in the meantime",
        hint=f"run `tiercast kv history {_quote(key)}` to see that change",
    )


def _quote(key: str) -> str:
    return shlex.quote(wording.escape_line_breaks(key))
