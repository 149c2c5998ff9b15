"""Makes a watch closable from any thread, without taking away anything that a generator offers."""

from __future__ import annotations

import abc
import contextlib
import weakref
from collections.abc import Callable, Generator
from typing import Any, TypeVar

from . import ownership, runtimes

_T = TypeVar("_T")
_watches: weakref.WeakValueDictionary[int, Closable] = weakref.WeakValueDictionary()


class Closable(ownership.Untransferable, abc.ABC):
    """A watch of either runtime, which ends when its client is closed."""

    def __init__(self, client: object) -> None:
        self._client = client
        _watches[id(self)] = self

    @property
    @abc.abstractmethod
    def _is_open(self) -> bool:
        """Whether the watch has neither been closed nor failed."""

    @abc.abstractmethod
    def close(self) -> None: ...


def close_watches(client: object) -> int:
    """Close all watches that a client has created so far, and return how many of them were open."""
    count = 0
    for reference in _watches.valuerefs():  # a copy, because other threads may be creating watches
        if (watch := reference()) is not None and watch._client is client:  # noqa: SLF001 a class of this module
            count += watch._is_open  # noqa: SLF001 as above
            watch.close()
    return count


class Watch(Closable, Generator[_T, None, None]):
    """A generator of changes that is also a context manager, and that any thread may close."""

    def __init__(self, client: object, follow: Callable[[runtimes.Runtime], Generator[_T, None, None]]) -> None:
        """`follow` returns the generator, which must wait only through the runtime that it is given."""
        self._runtime = runtimes.Limited(runtimes.BLOCKING)
        self._changes = follow(self._runtime)
        super().__init__(client)

    @property
    def _is_open(self) -> bool:
        return not self._runtime.is_interrupted and getattr(self._changes, "gi_frame", None) is not None

    def send(self, value: None) -> _T:
        try:
            if not self._runtime.is_interrupted:
                return self._changes.send(value)
        except (runtimes.Interrupted, ValueError):  # `ValueError` if another thread is just closing the generator
            if not self._runtime.is_interrupted:
                raise
        finally:
            if self._runtime.is_interrupted:
                self.close()
        raise StopIteration

    def throw(self, *error: Any) -> _T:  # noqa: ANN401 a generator accepts several forms
        return self._changes.throw(*error)

    def close(self) -> None:
        """End the watch. A loop that is waiting for changes in another thread ends normally within a second."""
        self._runtime.interrupt()
        with contextlib.suppress(ValueError):  # the generator is running, and `send` closes it afterwards
            self._changes.close()

    def __enter__(self) -> Watch[_T]:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
