"""Returns keys to an earlier revision or time, for `tiercast kv revert`."""

import datetime as dt
import functools
import re
import shlex
from collections.abc import Iterator
from typing import Final

from tiercast import errors
from tiercast.api import kv
from tiercast.common import durations, key_names, wording
from tiercast.connection import key_requests
from tiercast_cli.console import session
from tiercast_cli.keys import kv_requests
from tiercast_cli.keys.settings import kv_changes, kv_checks, kv_schemas, kv_types

_HINT: Final = "write a revision, a time such as 2027-01-05T09:00Z, or how long ago, such as 15m"


def parse_target(text: str, wall: float) -> dict[str, int]:
    """Convert the value of `--to` to a field of `kv.ReadPast`. A time without a zone is local time."""
    text = text.strip()
    if re.fullmatch(r"\+?0*[1-9][0-9]{0,14}", text):
        return {"revision": int(text)}
    try:
        if re.match(r"\d{4}-", text):
            time = dt.datetime.fromisoformat(text.upper()).astimezone().timestamp()
        else:  # a number without a unit is probably a mistyped revision or time
            time = wall - durations.parse_seconds(text) if text[-1:].isalpha() else 0.0
    except ValueError, OverflowError, OSError, errors.UsageError:
        time = 0.0
    if time < 1:
        raise errors.UsageError(f"invalid value for --to: {text[:40]!r}", hint=_HINT)
    return {"time_ms": int(time * 1000)}


def rewind(
    console: session.Session, key: str, target: dict[str, int], review: kv_changes.Review, *, prefix: bool
) -> int:
    """Return the command's exit code. Raises `RefusedError` unless the earlier state of every key is known."""
    make_plan = functools.partial(_plan, console, key, target, prefix=prefix)
    return kv_changes.review_and_write(console, review.writer.persist(make_plan), make_plan, review)


def _plan(console: session.Session, key: str, target: dict[str, int], *, prefix: bool) -> kv_changes.Plan:
    stored = kv_changes.read_keys(console, key, prefix=prefix)
    usage = kv_requests.read_usage(console)
    query = {"key": key, "prefix": prefix, **target, "sections": True}
    past = console.client().call(key_requests.get("past", query)).as_(kv.Past)
    plan = kv_changes.Plan(stored.prefix, _with_earlier_schema(kv_schemas.read(console, key), past))
    plan.sections, matcher = _earlier_sections(past), kv_changes.match_server_keys(usage)
    unknown, skipped, markers = [], [], set(filter(key_names.is_type_marker, stored.items))
    for entry in past.entries:
        name = key_requests.key_bytes(entry)
        old, new = stored.items.get(name), entry.data if entry.type == "put" else None
        if key_names.is_type_marker(name):
            markers = (
                markers - {name} if entry.type == "delete" else markers | {name} if entry.type == "put" else markers
            )
        elif entry.lease or (new is None and old is not None and old.lease) or matcher.matching_prefix(name):
            skipped.append(name)
        elif entry.type not in {"put", "delete"}:
            unknown.append(name)
        elif (change := kv_changes.KeyChange(name, old, new)).is_needed:
            plan.changes.append(change)
    causes = [past.obstacle] if past.obstacle else []
    if unknown:
        causes.append(f"the history does not show the earlier value of {kv_changes.list_keys(unknown, 100)}")
    if causes:
        raise errors.RefusedError(
            f"nothing was reverted, because {', and '.join(causes)}",
            hint=_advise(key, past, plan.schemas, prefix=prefix),
        )
    is_changed = not plan.is_empty or markers != set(filter(key_names.is_type_marker, stored.items))
    has_owner = plan.schemas.change or any(one.owned for one in plan.schemas.stored)
    if plan.sections or (prefix and is_changed and has_owner):
        kv_changes.check_and_guard(console, plan, usage, stored)
    else:
        kv_checks.check_each(console, usage, {one.key: one.new for one in plan.changes if one.new is not None})
    kv_types.add_to_plan(stored, plan, (one.decode(errors="replace") for one in markers))
    plan.notes += kv_changes.describe_keys(
        skipped, "warning: not reverting {} with a TTL or a lease, or written by a server"
    )
    plan.notes += _describe_past(past, target)
    plan.last_change = kv_changes.find_last_change(console, stored.prefix) if plan.is_empty else None
    return plan


def _advise(key: str, past: kv.Past, schemas: kv_schemas.Schemas, *, prefix: bool) -> str:
    """Return what to do about keys whose earlier state is unknown. No moment helps where nothing records the keys."""
    if "`keys.history`" not in past.obstacle:
        listing = f"tiercast kv history {shlex.quote(wording.escape_line_breaks(key))}{' --prefix' * prefix}"
        return f"choose a later moment from `{listing}`, or revert fewer keys"
    record = "to record future changes of these keys, list their prefix under `keys.history` in the document"
    if not prefix:
        return record
    if owned := [one.prefix.encode() for one in schemas.stored if one.owned]:
        return f"revert one owned folder at a time: {kv_changes.list_keys(owned)}"
    return f"choose a prefix that has a history; {record}"


def _describe_past(past: kv.Past, target: dict[str, int]) -> Iterator[str]:
    if past.purged:
        names = wording.listing(kv_changes.format_key(name.encode()) for name in past.purged)
        yield f"warning: not restoring what has been purged since then: {names}"
    if "time_ms" in target:
        yield f"{wording.format_time(target['time_ms'] / 1000)} corresponds to revision {past.revision}"
    if past.time_warning:
        yield f"warning: {past.time_warning}"


def _earlier_sections(past: kv.Past) -> kv_checks.NewSections | None:
    """Raises `RefusedError` if several folders had other sections, because a transaction can change only one."""
    if len(earlier := past.sections or ()) > 1:
        folders = kv_changes.list_keys([one.prefix.encode() for one in earlier])
        raise errors.RefusedError(
            f"nothing was reverted, because several folders had other values by site then: {folders}",
            hint="revert one of these folders at a time",
        )
    return kv_checks.NewSections.from_stored(earlier[0]) if earlier else None


def _with_earlier_schema(schemas: kv_schemas.Schemas, past: kv.Past) -> kv_schemas.Schemas:
    """Raises `RefusedError` if several schemas have changed, because a transaction can change only one."""
    earlier = (kv.SchemaChange(prefix=one.prefix, text=one.text or None) for one in past.schemas or ())
    changes = [one for one in earlier if schemas.with_change(one).change]
    if len(changes) > 1:
        folders = kv_changes.list_keys([one.prefix.encode() for one in changes])
        raise errors.RefusedError(
            f"nothing was reverted, because several folders had another schema then: {folders}",
            hint="revert one of these folders at a time",
        )
    return schemas.with_change(changes[0]) if changes else schemas
