"""Lets a validator start processes that take signals, although the thread of the settings blocks them.

A child inherits the signal mask of the thread that starts it, and `subprocess` has no hook that runs in the child.
While the thread takes signals, SIGTERM can kill a worker that has blocked it. The thread therefore takes them only
within the system call that starts the child. It sees that call as a profiler does, which patches nothing. Setting a
profiler costs more than a whole conversion, so a model without code of its own gets none.
"""

import contextlib
import os
import pathlib
import signal
import sys
import threading
from collections.abc import Iterator
from typing import Any, Final, get_origin

import msgspec

from tiercast.connection.portable import threads
from tiercast.settings import model_fields

_MODULES: Final = frozenset({"posix", "_posixsubprocess"})
_CALLS: Final = frozenset({"fork", "forkpty", "fork_exec", "posix_spawn", "posix_spawnp", "system"})
_PYDANTIC_HOOKS: Final = ("function", "default_factory", "post_init", "custom_init", "missing")
_MSGSPEC_HOOKS: Final = ("__post_init__", "__attrs_attrs__", "_missing_")


def has_own_code(model: type, core_schema: Any) -> bool:  # noqa: ANN401 pydantic is optional
    """Return whether a conversion may call the program's code. `core_schema` is None if msgspec reads the model."""
    if core_schema is not None:
        return any(part.get(hook) for part in model_fields.core_parts(core_schema) for hook in _PYDANTIC_HOOKS)
    pending: list[object] = [msgspec.inspect.type_info(model)]
    visited = set()
    while pending:
        if isinstance(part := pending.pop(), tuple):
            pending += part
        elif isinstance(part, msgspec.inspect.Type | msgspec.inspect.Field) and id(part) not in visited:
            visited.add(id(part))
            kind = getattr(part, "cls", object)
            bases = (base for base in getattr(get_origin(kind) or kind, "__mro__", ()) if base.__module__ != "enum")
            has_hook = any(hook in vars(base) for base in bases for hook in _MSGSPEC_HOOKS)
            has_factory = getattr(part, "default_factory", list) not in (msgspec.NODEFAULT, list, dict, set)
            if has_hook or has_factory or isinstance(part, msgspec.inspect.CustomType):
                return True
            pending += msgspec.structs.astuple(part)
    return False


@contextlib.contextmanager
def unblocked() -> Iterator[None]:
    """In the thread of the settings, give an empty signal mask to each process that the block starts."""
    is_our_thread = threading.current_thread().name == "tiercast settings" and not threads.may_use_greenlets()
    if not is_our_thread or not hasattr(signal, "pthread_sigmask") or sys.getprofile() is not None:
        yield
        return
    try:
        sys.setprofile(_Profiler().on_event)
    except OverflowError:  # Python 3.13 allows about four million such blocks
        model_fields.note("the processes that a validator starts block all signals; restart the program")
    try:
        yield
    finally:
        with contextlib.suppress(OverflowError):
            sys.setprofile(None)


class _Profiler:
    def __init__(self) -> None:
        self._pid = os.getpid()
        self._mask: set[int] = set()
        self._set_aside: list[int] = []

    def on_event(self, _frame: object, event: str, function: object) -> None:
        name = getattr(function, "__name__", "") if event.startswith("c_") else ""
        if name not in _CALLS or function.__module__ not in _MODULES or os.getpid() != self._pid:
            return
        if event == "c_call":
            self._unblock(_blocked_by_main_thread() if name == "system" else set())  # `system` also waits for the child
        else:
            signal.pthread_sigmask(signal.SIG_SETMASK, self._mask)
            while self._set_aside:
                os.kill(self._pid, self._set_aside.pop())

    def _unblock(self, kept: set[int]) -> None:
        """A signal that the program has postponed would arrive immediately, so it is taken, and sent again later."""
        while hasattr(signal, "sigtimedwait") and (taken := signal.sigtimedwait(signal.sigpending() - kept, 0)):
            self._set_aside.append(taken.si_signo)
        self._mask = {*signal.pthread_sigmask(signal.SIG_SETMASK, kept | signal.sigpending())}


def _blocked_by_main_thread() -> set[int]:
    """Only Linux shows the mask of another thread. Elsewhere, any signal may be blocked."""
    try:
        bits = int(pathlib.Path("/proc/self/status").read_bytes().partition(b"\nSigBlk:")[2].split()[0], 16)
    except (OSError, IndexError):
        bits = -1
    return {number for number in signal.valid_signals() if bits >> (number - 1) & 1}
