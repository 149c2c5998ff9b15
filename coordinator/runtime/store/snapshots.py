"""Automatic snapshots of the store at an interval, beside the ledger.

They help against damage of the store's own files; being on the same disk, they are no backup of the machine. Law: a
file under its final name is complete; at most `KEPT` of them stay.
"""

import pathlib
from typing import Protocol

import anyio
import anyio.to_thread

from coordinator import errors
from coordinator.host import logs
from coordinator.support import redaction

DIRECTORY = "snapshots"
EVERY_S = 3600.0
FIRST_S = 60.0  # so that a MIC that restarts repeatedly does not write one each time
KEPT = 3
PREFIX = "store-"
_PART = "part"

_LOG = logs.Log("store")


class Source(Protocol):
    """The part of a store that is needed here."""

    async def snapshot(self, target: pathlib.Path) -> int: ...


async def keep_saving(store: Source, root: pathlib.Path) -> None:
    """Until cancelled."""
    await anyio.sleep(FIRST_S)
    while True:
        try:
            await save(store, root / DIRECTORY)
        except (errors.TiercastError, OSError) as problem:
            _LOG.warning("store not saved", reason=redaction.reason(problem))
        await anyio.sleep(EVERY_S)


async def save(store: Source, directory: pathlib.Path) -> pathlib.Path:
    """Write a snapshot unless nothing has changed, and remove the oldest. Raises `NoQuorumError`, `OSError`."""
    await anyio.Path(directory).mkdir(mode=0o700, exist_ok=True)
    part = directory / _PART
    await anyio.Path(part).unlink(missing_ok=True)
    revision = await store.snapshot(part)
    return await anyio.to_thread.run_sync(_keep, directory, part, revision)


def _keep(directory: pathlib.Path, part: pathlib.Path, revision: int) -> pathlib.Path:
    name = directory / f"{PREFIX}{revision:016d}"
    part.replace(name)
    for old in sorted(directory.glob(f"{PREFIX}*"))[:-KEPT]:
        old.unlink()
    return name
