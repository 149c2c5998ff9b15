"""Three members of unmodified pysyncobj in one process, connected by a network that can be cut.

For tests only. The network is a transport of the library's interface; it loses nothing until it is cut.
"""

import pathlib
from collections import deque
from typing import Any

import pysyncobj.node
import pysyncobj.transport

from tests.support import stock_store, store_group, store_writer


def named(name: str) -> Any:
    """The library's object for a member without an address."""
    return pysyncobj.node.Node(name)


class Wire:
    """A network in memory that can be cut; messages are delivered when their receiver is ticked."""

    def __init__(self) -> None:
        self.ends: dict[object, End] = {}
        self.cut: set[object] = set()
        self.deaf: set[object] = set()
        """Messages to these members are lost without notice."""

    def end(self, own: object) -> End:
        self.ends[own] = End(self, own)
        return self.ends[own]

    def connect(self) -> None:
        """Connect every member with every other."""
        for own, end in self.ends.items():
            for other in self.ends:
                if other != own:
                    end._onNodeConnected(other)

    def cut_off(self, own: object) -> None:
        """Disconnect a member in both directions; its peers notice."""
        self.cut.add(own)
        for other, end in self.ends.items():
            if other != own:
                end._onNodeDisconnected(own)
                self.ends[own]._onNodeDisconnected(other)


class End(pysyncobj.transport.Transport):  # type: ignore[misc] # the library has no types
    """One member's end of the network."""

    def __init__(self, wire: Wire, own: object) -> None:
        super().__init__(None, own, ())
        self._wire = wire
        self._own = own
        self._arrived: deque[tuple[object, Any]] = deque()

    def send(self, node: object, message: Any) -> bool:
        if node not in self._wire.ends or {node, self._own} & self._wire.cut:
            return False
        if node not in self._wire.deaf:
            self._wire.ends[node]._arrived.append((self._own, message))
        return True

    def deliver(self) -> None:
        while self._arrived:
            sender, message = self._arrived.popleft()
            if not {sender, self._own} & self._wire.cut:
                self._onMessageReceived(sender, message)


class Group:
    """Three members on one wire."""

    def __init__(self, base: pathlib.Path) -> None:
        self.wire = Wire()
        self.stores: dict[str, stock_store.StockStore] = {}
        self._base = base

    async def open(self) -> None:
        """Return once all are ready."""
        members = [named(name) for name in store_group.MEMBERS]
        for own in members:
            others = [other for other in members if other != own]
            settings = {**stock_store.QUICK, **stock_store.kept(self._base / str(own))}
            end = self.wire.end(own)
            node = stock_store.Node(own, others, settings, end)
            self.stores[str(own)] = stock_store.StockStore(node, store_writer.RealClock(), end.deliver)
        self.wire.connect()
        for store in self.stores.values():
            await store.ready()

    async def close(self) -> None:
        for store in self.stores.values():
            await store.close()
