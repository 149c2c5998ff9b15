"""Saves automatic snapshots of the store at a fixed interval, in the server's directory.

The snapshots protect against damage to the store's own files. They are on the same disk as the store, so they do
not replace a backup.

Invariants:

- A snapshot file gets its final name only when it is complete.
- At most `KEPT` snapshot files are kept.
"""

import pathlib
from typing import Protocol

import anyio
import anyio.to_thread

from tiercast import errors
from tiercast.common import redaction
from tiercast_core.host import logs

DIRECTORY = "snapshots"
EVERY_S = 3600.0
FIRST_S = 60.0  # so that a coordinator that restarts repeatedly does not write a snapshot each time
KEPT = 3
PREFIX = "store-"
_PART = "part"

_LOG = logs.Log("store")


class Source(Protocol):
    """The part of the store's interface that automatic snapshots need."""

    async def snapshot(self, target: pathlib.Path) -> int: ...


async def save_periodically(store: Source, root: pathlib.Path) -> None:
    """Save a snapshot every `EVERY_S` seconds, until cancelled."""
    await anyio.sleep(FIRST_S)
    while True:
        try:
            await save(store, root / DIRECTORY)
        except (errors.TiercastError, OSError) as problem:
            _LOG.warning("cannot save an automatic snapshot of the store", reason=redaction.reason(problem))
        await anyio.sleep(EVERY_S)


async def save(store: Source, directory: pathlib.Path) -> pathlib.Path:
    """Write a snapshot to `directory` and remove the oldest snapshots. If the store has not changed since the last
    snapshot, no file is added. Raises `NoQuorumError` if the store cannot be read, and `OSError` if the file cannot
    be written.
    """
    await anyio.Path(directory).mkdir(mode=0o700, exist_ok=True)
    part = directory / _PART
    await anyio.Path(part).unlink(missing_ok=True)
    revision = await store.snapshot(part)
    return await anyio.to_thread.run_sync(_finalize_and_prune, directory, part, revision)


def _finalize_and_prune(directory: pathlib.Path, part: pathlib.Path, revision: int) -> pathlib.Path:
    name = directory / f"{PREFIX}{revision:016d}"
    part.replace(name)
    for old in sorted(directory.glob(f"{PREFIX}*"))[:-KEPT]:
        old.unlink()
    return name
