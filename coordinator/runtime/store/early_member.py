"""Runs a new member of the store in the process that has copied the store, until the coordinator has started.

A coordinator that belongs to both the old and the new Raft group thus has a quorum as soon as the copies are complete.
The keys need not wait for the new coordinators' processes, and watches continue from that coordinator's history.

Invariant: the member is the one in `store/`, so passing it on to the coordinator is an ordinary restart of a member.
"""

import contextlib
import fcntl
import pathlib
from collections.abc import Iterator
from typing import Final

import anyio

from coordinator.runtime import authority_keys, server_state
from coordinator.runtime.store import member_setup
from coordinator.state import keys, records
from coordinator.store import membership, mvcc
from tiercast import errors
from tiercast.common import clock, redaction, settings
from tiercast_core import names
from tiercast_core.host import logs

LONGEST_S: Final = 60.0  # if the move is stuck, `store recover` needs the directory
TURN_S: Final = member_setup.WAIT_S * 2 / 3  # the coordinator gives up after `WAIT_S`
POLL_INTERVAL_S: Final = 0.05
_CLAIMED_FILE: Final = "store.process"  # the server agent writes this file when it starts the copying process

_LOG = logs.Log("store")


def has_continuing_coordinator(old_members: tuple[str, ...], sealed: mvcc.State, own: names.ServerId) -> bool:
    """Return whether the coordinator of another server moves from the sealed group to the new one."""
    old = {member.server for member in map(membership.parse_member, old_members) if member is not None}
    if (term := sealed.keys.get(keys.TERM)) is not None:  # the id of a single member may lack the server
        old.add(records.TERM.decode(term.value).server)
    return any(member.server in old - {own} for member in membership.parse_members(sealed.sealed))


@contextlib.contextmanager
def claim(root: pathlib.Path) -> Iterator[None]:
    """Ask the copying process, if there is one, to close its member, because the coordinator is about to open it."""
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(FileNotFoundError):
            fcntl.flock(stack.enter_context((root / _CLAIMED_FILE).open("rb")), fcntl.LOCK_SH)
        yield


def _is_claimed(root: pathlib.Path) -> bool:
    try:
        with (root / _CLAIMED_FILE).open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        return True
    return False


async def run(layout: settings.ServerDirectoryLayout, local_state: server_state.ServerState) -> None:
    """Run this server's member until the coordinator claims it. Errors are logged, because they only delay the move.

    The member is closed once the group has an active coordinator and all other members are connected, so the new
    members restart one at a time.
    """
    try:
        store = await member_setup.open_store(
            layout.store, local_state, clock.SystemClock(), clock.SystemRandom(), defers_elections=True
        )
    except (OSError, errors.TiercastError) as problem:
        _LOG.warning("cannot run the store member before the coordinator starts", reason=redaction.reason(problem))
        return
    async with store, anyio.create_task_group() as tasks:
        tasks.start_soon(authority_keys.refresh_pinned_keys, local_state, store)
        with anyio.move_on_after(LONGEST_S):
            while not _is_claimed(layout.root):  # noqa: ASYNC110 a file lock causes no event
                await anyio.sleep(POLL_INTERVAL_S)
            with anyio.move_on_after(TURN_S):
                while not (store.local(keys.LEASE) and store.reaches_all_members):  # noqa: ASYNC110
                    await anyio.sleep(POLL_INTERVAL_S)
        tasks.cancel_scope.cancel()
