"""Prevents a Raft member from voting after its disk has lost acknowledged entries, until the member has caught
up.

The member's earlier acknowledgements may have been part of a majority, so its vote must not count before it has
those entries again. A marker file records this state.

Invariant: the marker is removed only after a leader with a quorum has confirmed that this member lacks no
committed entry.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from coordinator import effects, errors
from coordinator.store.backends.raft import log
from coordinator.store.backends.raft.disk import files, journal

MARK: Final = "catching-up"
RETRY_S: Final = 0.25
_POSITION = msgspec.msgpack.Decoder(log.Position | None)
TOLD: Final = "this member's disk lost acknowledged entries: it has no vote until it has caught up"


def marked(directory: files.Files) -> bool:
    """Return whether the directory has the marker file, which means that its member has not caught up yet."""
    return MARK in directory.names()


def owed(directory: files.Files) -> log.Position | None:
    """Return the position that the member's log is known to have reached before it lost entries, as recorded in
    the marker file. Return None if that position is unknown.
    """
    try:
        return _POSITION.decode(directory.read(MARK)) if marked(directory) else None
    except (msgspec.DecodeError, UnicodeDecodeError):
        return None


def mark(directory: files.Files, end: log.Position | None = None) -> None:
    """Durably write the marker file, which records that the member is catching up. `owed` returns `end` from then
    on. Raises `OSError` on failure.
    """
    made = directory.open(MARK, 0)
    made.cut(0)
    made.write([msgspec.msgpack.encode(end)])
    made.sync()
    made.close()
    directory.sync_directory()


def unmark(directory: files.Files) -> None:
    """Durably remove the marker file, which records that the member has caught up. Raises `OSError` on failure."""
    files.forget(directory, MARK)
    directory.sync_directory()


def keep(directory: files.Files, end: log.Position | None, *, over: bool) -> None:
    """Write the marker file, or remove it if `over` says that the member has caught up. Raises `OSError` on
    failure.
    """
    if over:
        unmark(directory)
    else:
        mark(directory, end)


async def until_kept(act: Callable[[], Awaitable[None]]) -> None:
    """Call `act`, and retry while disk space or file descriptors are exhausted. Other disk errors are raised."""
    while True:
        try:
            return await act()
        except OSError as problem:
            if problem.errno not in files.SCARCE:
                raise
            await asyncio.sleep(RETRY_S)


def begin_anew(directory: files.Files, identity: journal.Identity, random: effects.Random) -> None:
    """Recreate the member with an empty log and the marker file, so that it catches up from the other members.
    Raises `OSError` on failure.
    """
    mark(directory)  # first: without it an empty member would vote
    journal.create(directory, identity, random).close()


async def until_whole(barrier: Callable[[], Awaitable[None]]) -> None:
    """Wait until a leader has confirmed that this member has every committed entry."""
    while True:
        try:
            return await barrier()
        except errors.NoQuorumError:
            await asyncio.sleep(RETRY_S)
