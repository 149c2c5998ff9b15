"""As `store_writer`, with unmodified pysyncobj: writes, prints each acknowledged number, and runs until it is killed.

`python -m tests.support.stock_writer DIRECTORY START`. It compacts so often that nearly every kill interrupts a dump.
`python -m tests.support.stock_writer DIRECTORY held` prints the numbers that are stored correctly.
"""

import asyncio  # noqa: TID251 the backends are asyncio's
import pathlib
import subprocess
import sys

from coordinator.store import commands
from tests.support import stock_store, store_writer

COMPACT_ENTRIES = 20


HELD, SHUT = "held", 3
HANGS_S = 60.0


async def missing(directory: pathlib.Path, acknowledged: list[int]) -> list[int]:
    """The acknowledged numbers that the store lacks or has altered; all where it does not open.

    Checked in its own process: on the data after a power cut, the library may loop for ever.
    """
    argv = [sys.executable, "-m", "tests.support.stock_writer", str(directory), HELD]
    try:
        looked = await asyncio.to_thread(subprocess.run, argv, stdout=subprocess.PIPE, timeout=HANGS_S, check=False)
    except subprocess.TimeoutExpired:
        return acknowledged
    assert looked.returncode in {0, SHUT}
    found = set(map(int, looked.stdout.split()))
    return [at for at in acknowledged if at not in found]


async def held(directory: pathlib.Path) -> int:
    """Print the stored numbers; returns the exit status."""
    try:
        store = await stock_store.open_store(directory)
    except AssertionError:
        return SHUT
    async with store:
        for item in (await store.scan(b"/n/")).items:
            number = int(item.key.rpartition(b"/")[2])
            if (item.key, item.value) == (store_writer.key(number), store_writer.value(number)):
                sys.stdout.write(f"{number}\n")
    return 0


async def write(store: stock_store.StockStore, first: int) -> None:
    number = first
    while True:
        put = commands.put(store_writer.key(number), store_writer.value(number))
        await store.commit(commands.Txn(success=(put,)))
        sys.stdout.write(f"{number}\n")
        sys.stdout.flush()
        number += store_writer.TASKS


async def main() -> None:
    directory, start = pathlib.Path(sys.argv[1]), int(sys.argv[2])
    store = await stock_store.open_store(directory, useFork=True, logCompactionMinEntries=COMPACT_ENTRIES)
    await asyncio.gather(*(write(store, start + at) for at in range(store_writer.TASKS)))


if __name__ == "__main__":
    sys.exit(asyncio.run(held(pathlib.Path(sys.argv[1])) if sys.argv[2] == HELD else main()))
