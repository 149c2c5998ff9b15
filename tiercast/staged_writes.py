"""Submits a client's write as a change of settings, as `tiercast kv put` does, and waits for its outcome.

Invariants:

- Every copy of a write has the same idempotency key, so the write is made or staged at most once.
- The wait consists of long polls over HTTPS, so it holds up no other call and has no time limit of its own.
"""

import logging
import math
import random
import time
from collections.abc import Sequence

import msgspec

from tiercast import errors, sessions, transport
from tiercast.api import kv, staged_changes
from tiercast.connection import api_client, change_requests, key_requests
from tiercast.settings import own_writes

COLLECTING_SLACK_S = 60.0  # beyond the time that a new coordinator expects to need for the reports of all programs
_LOG = logging.getLogger("tiercast")


class ChangeFailedError(errors.TiercastError):
    """A staged change has not passed. Unless `state` is `stuck` or `rejected`, the keys have their earlier values."""

    code = "change_failed"
    state: str = staged_changes.WENT_BACK


async def submit(
    api: transport.Transport, operations: Sequence[kv.Operation], call: sessions.Call, *, urgent: bool
) -> int:
    """Make puts and deletions, whose keys and values are in base64, and return the revision of the change."""
    writes = tuple(
        staged_changes.Write(
            key=one.key, value=one.value if one.op == "put" else None, prefix=one.prefix or msgspec.UNSET
        )
        for one in operations
    )
    request = {"writes": writes, "encoding": "base64", "urgent": urgent}
    found = await _place(
        api, api_client.post(f"{key_requests.KV}/staged", msgspec.json.encode(request), call.key), call
    )
    for warning in found.warnings:
        _LOG.warning("%s", warning)
    if found.done is not None:
        return found.done.revision
    if found.change is None:
        raise errors.ProtocolError(f"the coordinator has answered a change with {found.outcome!r}")
    try:
        change = await _await_end(api, found.change)
    except errors.TiercastError as error:
        raise errors.UnknownOutcomeError(
            f"the change has been submitted, but its outcome is not known: {error.message}",
            hint=change_requests.describe_continuation(found.change),
        ) from error
    if change.state not in {staged_changes.PASSED, staged_changes.UNTRIED}:
        raise _to_error(change)
    return change.revision or (await api.send(api_client.Ask(path=f"{key_requests.KV}/usage"))).as_(kv.Usage).revision


async def _place(api: transport.Transport, ask: api_client.Ask, call: sessions.Call) -> staged_changes.Found:
    """Send a change until the coordinator has written or staged it."""
    deadline = math.inf
    while True:
        own_writes.attend()
        found = (await api.send(ask, call)).as_(staged_changes.Found)
        if found.outcome == staged_changes.COLLECTING:
            deadline = min(deadline, time.monotonic() + found.expected_s + COLLECTING_SLACK_S)
            if time.monotonic() >= deadline:
                raise change_requests.incomplete_list_error()
            await api.runtime.sleep(change_requests.COLLECTING_PAUSE_S)
        elif found.outcome not in {staged_changes.BUSY, staged_changes.CONFLICT}:
            return found
        elif found.running is not None:
            await _await_end(api, found.running)
            deadline = math.inf
        else:
            await api.runtime.sleep(random.uniform(0, change_requests.CONFLICT_PAUSE_S))  # noqa: S311 only a pause


async def _await_end(api: transport.Transport, change: staged_changes.Change) -> staged_changes.Change:
    index, answered_at = "", time.monotonic()
    while change.state == staged_changes.RUNNING:
        own_writes.attend()
        wait_s = own_writes.ATTEND_S if own_writes.followers else key_requests.POLL_S
        try:
            answer = await api.once().send(change_requests.build_read(change.prefix, index, wait_s))
        except errors.TiercastError as error:
            if not transport.is_temporary(error) or time.monotonic() >= answered_at + change_requests.OUTAGE_S:
                raise
            await api.pause()
            continue
        found, answered_at = answer.as_(staged_changes.Found), time.monotonic()
        if (state := change_requests.find_state(change, found)) is None:
            raise errors.NotFoundError("the coordinator no longer knows the staged change", hint="repeat the call")
        change, index = state, found.index
    return change


def _to_error(change: staged_changes.Change) -> errors.TiercastError:
    name, ending = change_requests.format_folder(change.prefix), change_requests.ENDINGS.get(change.state, change.state)
    cause = f" in {change_requests.describe_cause(change)}" if change.stages else f": {change.cause}"
    text = f"the change of {name} {ending}{cause}"
    if change.state == staged_changes.SUPERSEDED:
        return errors.ConflictError(text, hint="read the keys, which another write has changed")
    error = ChangeFailedError(text, hint=f"correct the values; `tiercast kv readers {name}` shows the programs")
    error.state = change.state
    return error
