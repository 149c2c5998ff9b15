"""Finds the changes of other accounts that `kv apply` would overwrite, and those that it would undo.

A file undoes a change if it returns the key to an earlier value, or if it deletes the key and keeps no other key that
was written together with it. Only the history of the keys can tell, so a folder without one has no such changes.
"""

import functools
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from tiercast.api import base, kv, site_values, staged_changes
from tiercast.common import limits, wording
from tiercast.connection import api_client, key_requests
from tiercast_cli.console import session
from tiercast_cli.keys.settings import kv_changes


class Files(NamedTuple):
    """What the files and the options of an apply say about a folder, apart from its sections."""

    values: Mapping[bytes, bytes]
    schema: kv.SchemaChange | None
    prune: bool
    overwrite: bool


def restate(
    console: session.Session, plan: kv_changes.Plan, stored: kv_changes.Stored, files: Files
) -> kv_changes.Restated | None:
    """Compare the files with a change in an early stage, which the folder does not show. Return None if they agree
    with that change, or if they would undo a part of it that is another account's work.
    """
    last = kv_changes.find_last_change(console, plan.prefix)
    if last is None or last.state != staged_changes.RUNNING or last.is_in_folder:
        return None
    sections = {one.selector: one.values for one in plan.sections.change.sections} if plan.sections else None

    def find_wanted(one: site_values.ValueChange) -> str | None:
        if one.section:
            return one.new if sections is None else sections.get(one.section, {}).get(one.key.removeprefix(plan.prefix))
        if (data := files.values.get(one.key.encode())) is not None:
            return data.decode(errors="backslashreplace")
        return None if files.prune else one.new

    opposed = [one for one in last.values if one.key.startswith(plan.prefix) and find_wanted(one) != one.new]
    undone = [one for one in opposed if find_wanted(one) == one.old]
    if not opposed or (undone and not files.overwrite and last.author != _read_account(console.client())):
        return None
    names = (one.key.encode() for one in undone if not one.section)
    writes = [kv_changes.KeyChange(key, stored.items.get(key), files.values.get(key)) for key in names]
    return kv_changes.Restated(writes, files.schema)


def _read_account(client: api_client.Client) -> str:
    return client.call(api_client.Ask(path=f"{api_client.ADMIN}/whoami")).as_(base.Who).name


def add_to_plan(console: session.Session, plan: kv_changes.Plan) -> None:
    """Fill in the plan's `authors` and `undone`."""
    client = console.client()
    own = functools.cache(lambda: _read_account(client))
    undone = [(one.author, f"{one.name} in {one.section}") for effect in plan.effects for one in effect.undone or ()]
    for change, last in _last_writes(client, plan.prefix, plan.changes):
        if last.account not in {"", own()}:
            plan.authors[change.key] = last.account
            if _is_undone(client, plan, change, last.account):
                undone.append((last.account, kv_changes.format_key(change.key)))
    for author in sorted({author for author, _ in undone if not author.startswith("(")}):  # not `(automatic revert)`
        names = wording.listing(name for one, name in undone if one == author)
        plan.undone.append(f"the change by {author} would be undone: {names}")
    staged = plan.last_change
    if staged and staged.state == staged_changes.RUNNING and not staged.is_in_folder and staged.author != own():
        plan.undone.append(f"the staged change by {staged.author} would end")


def _last_writes(
    client: api_client.Client, folder: str, changes: Sequence[kv_changes.KeyChange]
) -> Iterator[tuple[kv_changes.KeyChange, kv.HistoryEntry]]:
    """Yield each change whose key has its present state from a recorded write, with that write."""
    if not 0 < len(changes) <= limits.KV_TXN_CONDITIONS:  # more are rejected anyway
        return
    recent = client.call(key_requests.get("history", {"key": folder, "prefix": True})).as_(kv.History)
    newest = {
        key_requests.key_bytes(one): one for one in reversed(recent.entries) if one.type not in {"schema", "sections"}
    }
    for change in changes:
        if (entry := newest.get(change.key)) is None and recent.next:
            entry = next(iter(_history_of(client, change.key, 1)), None)
        if entry is not None and (entry.revision == change.revision if change.old else entry.type == "delete"):
            yield change, entry


def _is_undone(client: api_client.Client, plan: kv_changes.Plan, change: kv_changes.KeyChange, author: str) -> bool:
    if change.new is None:
        # A change that has replaced another one writes the keys of several accounts at one revision.
        together = (key_requests.key_bytes(one) for one in plan.kept if one.mod_revision == change.revision)
        return not any(entry.account == author for key in together for entry in _history_of(client, key, 1))
    entries = _history_of(client, change.key, limits.KV_HISTORY_ENTRIES)
    return change.new != change.old_value and any(one.type == "put" and one.data == change.new for one in entries)


def _history_of(client: api_client.Client, key: bytes, limit: int) -> Sequence[kv.HistoryEntry]:
    query = {"key": key_requests.to_base64(key), "encoding": "base64", "limit": limit}
    return client.call(key_requests.get("history", query)).as_(kv.History).entries
