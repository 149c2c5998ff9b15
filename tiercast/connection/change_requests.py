"""Follows a staged change of settings, and describes its end, for both the command line and the Python client. This
module does no I/O.
"""

from typing import Final

import msgspec

from tiercast import errors
from tiercast.api import staged_changes
from tiercast.common import key_names, wording
from tiercast.connection import api_client, key_requests, polling

OUTAGE_S: Final = 600.0  # for which a writer waits for a coordinator while its change is running
COLLECTING_PAUSE_S: Final = 0.5  # before a change is sent again while the list of programs is incomplete
CONFLICT_PAUSE_S: Final = 0.1  # the longest pause before a change is sent again after a conflict
ENDINGS: Final = {
    staged_changes.PASSED: "has passed",
    staged_changes.UNTRIED: "is untried",
    staged_changes.WENT_BACK: "went back",
    staged_changes.STUCK: "could not go back",
    staged_changes.ABORTED: "went back",
    staged_changes.SUPERSEDED: "was superseded",
    staged_changes.REJECTED: "was written, but has failed",
}


def build_read(folder: str, index: str, wait_s: float) -> api_client.Ask:
    """Return the request for a folder's last change. With an `index`, the response comes when that has advanced."""
    waiting = {"index": index, "wait": f"{max(wait_s, 0.1):.1f}s"} if index else {}
    ask = key_requests.get("staged", {"prefix": folder, **waiting})
    return msgspec.structs.replace(ask, timeout_s=wait_s + polling.SLACK_S)


def find_state(known: staged_changes.Change, found: staged_changes.Found) -> staged_changes.Change | None:
    """Return the state of a change in the response to a read, or None if the coordinator no longer knows the change. Of
    a change that another one has followed, only the outcome is left.
    """
    if (last := found.change) is None or last.id == known.id:
        return last
    outcome = next((one for one in last.earlier if one.id == known.id), None)
    return None if outcome is None else staged_changes.Change(prefix=known.prefix, **msgspec.structs.asdict(outcome))


def incomplete_list_error() -> errors.TimedOutError:
    return errors.TimedOutError("nothing was written, because the list of programs is still incomplete")


def format_folder(prefix: str) -> str:
    return wording.escape_line_breaks(prefix.removeprefix(key_names.ROOT) or prefix)


def describe_continuation(change: staged_changes.Change) -> str:
    name = format_folder(change.prefix)
    return f"the change continues; `tiercast kv readers {name}` shows it, and `tiercast kv abort {name}` ends it"


def describe_cause(change: staged_changes.Change) -> str:
    reason = change.reason and f": {wording.escape_line_breaks(change.reason)}"
    return f"stage {change.stage} of {len(change.stages)}: {change.cause}{reason}"
