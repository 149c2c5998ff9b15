"""Finds the changes of other accounts that `kv apply` would overwrite, and those that it would undo.

A file undoes a change if it returns the key to an earlier value, or if it deletes the key and keeps no other key that
was written together with it. Only the history of the keys can tell, so a folder without one has no such changes.
"""

import functools
from collections.abc import Iterator, Sequence

from tiercast.api import base, kv, staged_changes
from tiercast.common import limits, wording
from tiercast.connection import api_client, key_requests
from tiercast_cli.console import session
from tiercast_cli.keys.settings import kv_changes


def add_to_plan(console: session.Session, plan: kv_changes.Plan) -> None:
    """Fill in the plan's `authors` and `undone`."""
    client = console.client()
    own = functools.cache(lambda: client.call(api_client.Ask(path=f"{api_client.ADMIN}/whoami")).as_(base.Who).name)
    undone = [(one.author, f"{one.name} in {one.section}") for effect in plan.effects for one in effect.undone or ()]
    for change, last in _last_writes(client, plan.prefix, plan.changes):
        if last.account not in {"", own()}:
            plan.authors[change.key] = last.account
            if _is_undone(client, plan, change):
                undone.append((last.account, kv_changes.format_key(change.key)))
    for author in sorted({author for author, _ in undone if not author.startswith("(")}):  # not `(automatic revert)`
        names = wording.listing(name for one, name in undone if one == author)
        plan.undone.append(f"the change by {author} would be undone: {names}")
    staged = plan.last_change
    if staged and staged.state == staged_changes.RUNNING and not staged.is_written and staged.author != own():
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


def _is_undone(client: api_client.Client, plan: kv_changes.Plan, change: kv_changes.KeyChange) -> bool:
    if change.new is None:
        return change.revision not in plan.kept_revisions
    entries = _history_of(client, change.key, limits.KV_HISTORY_ENTRIES)
    return change.new != change.old_value and any(one.type == "put" and one.data == change.new for one in entries)


def _history_of(client: api_client.Client, key: bytes, limit: int) -> Sequence[kv.HistoryEntry]:
    query = {"key": key_requests.to_base64(key), "encoding": "base64", "limit": limit}
    return client.call(key_requests.get("history", query)).as_(kv.History).entries
