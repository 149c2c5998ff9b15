"""Chooses the hint that follows a wait in which programs have rejected the settings.

Invariant: a recommended rewind undoes the command's own write, and no other.
"""

import contextlib
import shlex

from tiercast import errors
from tiercast.api import kv, readers
from tiercast.common import key_names, wording
from tiercast.connection import key_requests
from tiercast_cli.console import session
from tiercast_cli.keys import kv_requests


def advise(console: session.Session, folder: str, state: readers.Readers, written: int, remedy: str) -> str:
    """Return the hint. `written` is the revision of the command's write, or 0 if it has written nothing."""
    if not state.rejected:  # no report says with which revision a callback has last succeeded
        return "the program's log has the exception; correct the callback or the settings"
    rejecting = [one for one in state.readers if one.state == readers.REJECTED]
    if len(rejecting) == state.rejected and all(0 < one.rejected == one.revision for one in rejecting):
        return "the programs use the current keys, so check their secrets with `tiercast secret status`"
    if remedy:
        return remedy
    if written and _can_undo(console, folder, written):
        rewind = kv_requests.format_revert(console, folder, f"--prefix --to {written - 1}")
        return f"to go back, run `{rewind}`"
    with contextlib.suppress(errors.TiercastError):
        if not key_requests.read_history_blocking(console.client(), folder, 1, prefix=True).recorded:
            return "the values stay in the folder, which has no history; write correct ones"
    name = shlex.quote(wording.escape_line_breaks(folder.removeprefix(key_names.ROOT)))
    return f"correct the settings, or find a revision to return to with `tiercast kv history {name} --prefix`"


def _can_undo(console: session.Session, folder: str, written: int) -> bool:
    """Return whether a write is still the folder's last one, and the history has everything that it has replaced."""
    with contextlib.suppress(errors.TiercastError):  # a hint must not hide the rejection
        last = key_requests.read_history_blocking(console.client(), folder, 1, prefix=True).entries
        ask = key_requests.get("past", {"key": folder, "prefix": True, "revision": written - 1, "sections": True})
        past = console.client().call(ask).as_(kv.Past)
        is_complete = not past.obstacle and all(one.type != "gap" for one in past.entries)
        return [one.revision for one in last] == [written] and bool(past.entries or past.sections) and is_complete
    return False
