"""`python -m bench.store.member BASE NAME` runs one store member in its own process until it is stopped."""

import asyncio
import pathlib
import sys
from collections.abc import Callable, Sequence

from bench.store import counting, ours, service
from tiercast_core.host import event_loop


async def main(base: pathlib.Path, name: str, broken: Callable[[str, float], None] | None = None) -> None:
    store = await ours.opened(base, name)
    await service.Service(store, counting.syncs, broken).serve(service.path(base, name))


def run(words: Sequence[str], broken: Callable[[str, float], None] | None = None) -> None:
    """Run a store member on the same kind of event loop that Tiercast's processes use. `words` holds the base
    directory and the member's name, and `broken` handles injected faults.
    """
    event_loop.tune_garbage_collection()
    with asyncio.Runner(loop_factory=event_loop.factory()) as runner:
        runner.run(main(pathlib.Path(words[0]), words[1], broken))


if __name__ == "__main__":
    counting.begin()
    run(sys.argv[1:])
