"""Prevents a Raft member from voting after its disk has lost acknowledged entries, until the member has caught up.

The member's earlier acknowledgements may have been part of a majority, so its vote must not count before it has
those entries again. A marker file in the member's directory records that the member is catching up.

Invariant: the marker file is removed only after a leader with a quorum has confirmed that this member has every
committed entry.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from coordinator.store.backends.raft import log
from coordinator.store.backends.raft.disk import files, journal
from tiercast import errors
from tiercast_core import effects

MARK: Final = "catching-up"
RETRY_S: Final = 0.25
_POSITION = msgspec.msgpack.Decoder(log.Position | None)
ALARM: Final = "this member's disk lost acknowledged entries: it has no vote until it has caught up"


def is_marked(directory: files.Files) -> bool:
    """Return whether the member's directory has a catch-up marker file. The file means that the member has lost log
    entries and has not caught up yet.
    """
    return MARK in directory.names()


def lost_log_end(directory: files.Files) -> log.Position | None:
    """Return how far the member's log had reached before the member lost entries. The catch-up marker file stores
    this position. Return None if the position is unknown.
    """
    try:
        return _POSITION.decode(directory.read(MARK)) if is_marked(directory) else None
    except msgspec.DecodeError:
        return None


def write_marker(directory: files.Files, end: log.Position | None = None) -> None:
    """Record that the member is catching up, by durably writing its catch-up marker file. If known, `end` is the
    member's last log position before the loss of entries. Raises `OSError` on failure.
    """
    marker = directory.open(MARK, 0)
    marker.truncate(0)
    marker.write([msgspec.msgpack.encode(end)])
    marker.sync()
    marker.close()
    directory.sync_directory()


def remove_marker(directory: files.Files) -> None:
    """Record that the member has caught up, by durably removing its catch-up marker file. Raises `OSError` on
    failure.
    """
    files.remove_if_exists(directory, MARK)
    directory.sync_directory()


def update_marker(directory: files.Files, end: log.Position | None, *, caught_up: bool) -> None:
    """Record on disk whether the member is still catching up after it lost entries. The marker file is removed if
    `caught_up` is set, and written otherwise. Raises `OSError` on failure.
    """
    if caught_up:
        remove_marker(directory)
    else:
        write_marker(directory, end)


async def retry_while_exhausted(act: Callable[[], Awaitable[None]]) -> None:
    """Call `act`, and retry while disk space or file descriptors are exhausted. Other disk errors are raised."""
    while True:
        try:
            return await act()
        except OSError as problem:
            if problem.errno not in files.SCARCE:
                raise
            await asyncio.sleep(RETRY_S)


def recreate_member(directory: files.Files, identity: journal.Identity, random: effects.Random) -> None:
    """Recreate a Raft member with an empty log. The member is marked as catching up, so it first learns the term from
    the other members, and does not vote until it has fetched their log. Raises `OSError` on failure.
    """
    write_marker(directory)  # written first, because an empty member would vote without the marker
    journal.create(directory, identity, random).close()


async def wait_until_caught_up(barrier: Callable[[], Awaitable[None]]) -> None:
    """Wait until a leader has confirmed that this member has every committed entry."""
    while True:
        try:
            return await barrier()
        except errors.NoQuorumError:
            await asyncio.sleep(RETRY_S)
