"""Runs three members of our store or of pysyncobj in this process. One member can be partitioned from the others."""

import contextlib
import pathlib
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from coordinator.store import port
from coordinator.store.backends.raft import messages
from tests.support import conditions, stock_group, stock_store, store_group
from tiercast import errors

Opening = Callable[[pathlib.Path], contextlib.AbstractAsyncContextManager["Group"]]


class Group(NamedTuple):
    """Three running members, one of which can be partitioned from the others."""

    stores: Mapping[str, port.Store]
    partition: Callable[[str], None]
    drop_incoming: Callable[[str], None]
    """Drop all further messages to the member. Its own messages still arrive."""
    failures: Callable[[], Sequence[BaseException]]
    """The errors that occurred inside any member."""

    async def leader(self, *excluded: str) -> str:
        """Return the leader once all members agree on it, apart from the excluded ones."""
        leaders: set[str | None] = set()

        async def all_agree() -> bool:
            leaders.clear()
            leaders.update([(await s.status()).leader for name, s in self.stores.items() if name not in excluded])
            return len(leaders) == 1 and leaders.isdisjoint({None, *excluded})

        await conditions.eventually(all_agree, within_s=stock_store.OPENED_S)
        name = leaders.pop()
        assert name is not None
        return name


async def read(store: port.Store, key: bytes) -> bytes | None:
    """Return the value that the member reads now, or None if it has no value or cannot confirm the read."""
    try:
        item = await store.get(key)
    except errors.NoQuorumError:
        return None
    return item.value if item is not None else None


@contextlib.asynccontextmanager
async def raft_group(directory: pathlib.Path) -> AsyncIterator[Group]:
    group = store_group.Group(directory)
    await group.make()

    def drop_messages(is_dropped: Callable[[str, str], bool]) -> None:
        for name, store in group.stores.items():
            assert store._links is not None
            links: Any = store._links[0]
            links.send = _filtered_send(is_dropped, name, links.send)

    def partition(victim: str) -> None:
        drop_messages(lambda sender, to: victim in (sender, to))

    def drop_incoming(victim: str) -> None:
        drop_messages(lambda _sender, to: to == victim)

    try:
        await group.open()
        yield Group(group.stores, partition, drop_incoming, lambda: group.stops)
    finally:
        await group.close()


def _filtered_send(
    is_dropped: Callable[[str, str], bool], own: str, send: Callable[[str, messages.Frame], None]
) -> Callable[[str, messages.Frame], None]:
    """Return a replacement for `send` that omits the messages that the partition drops."""

    def filtered(to: str, frame: messages.Frame) -> None:
        if not is_dropped(own, to):
            send(to, frame)

    return filtered


@contextlib.asynccontextmanager
async def pysyncobj_group(directory: pathlib.Path) -> AsyncIterator[Group]:
    group = stock_group.Group(directory)
    try:
        await group.open()
        yield Group(
            group.stores,
            lambda victim: group.wire.cut_off(stock_group.named(victim)),
            lambda victim: group.wire.deaf.add(stock_group.named(victim)),
            lambda: [error for store in group.stores.values() for error in store.failures],
        )
    finally:
        await group.close()


GROUPS: Final[Mapping[str, Opening]] = {"raft": raft_group, "pysyncobj": pysyncobj_group}
