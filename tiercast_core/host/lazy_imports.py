"""Lets a short command load each imported module on first use, because imports are most of its time.

The imports in other libraries and in a user's modules stay eager, because they may be there for their effects.
A long-running process imports eagerly, and defers at most the re-exports of a library of which it needs only a part.
"""

import contextlib
import importlib
import sys
import types

from tiercast_core import _own_client

_IMPORTERS = sys.stdlib_module_names | {*_own_client.PACKAGES, "tiercast", "click", "msgspec"}


def begin() -> None:
    """Defer all further imports."""
    sys.set_lazy_imports_filter(_may_defer)
    sys.set_lazy_imports("all")
    if "typing_extensions" not in sys.modules:
        # msgspec takes three names from that large module if it can, and otherwise the same ones from `typing`.
        sys.modules["typing_extensions"] = None  # type: ignore[assignment]
        try:
            importlib.import_module("msgspec")
        finally:
            del sys.modules["typing_extensions"]


def _may_defer(importer: str | None, _imported: str, _names: tuple[str, ...] | None) -> bool:
    return importer is not None and importer.partition(".")[0] in _IMPORTERS


def defer_reexports(package: str) -> None:
    """Import a package without the submodules that its `__init__` imports. Each of them is loaded when it is
    imported directly, or when one of its re-exported names is first used.
    """
    if package in sys.modules or sys.get_lazy_imports() != "normal":
        return
    previous = sys.get_lazy_imports_filter()
    sys.set_lazy_imports_filter(lambda importer, _imported, _names: importer == package)
    sys.set_lazy_imports("all")
    try:
        importlib.import_module(package)
    finally:
        sys.set_lazy_imports("normal")
        sys.set_lazy_imports_filter(previous)


def end() -> None:
    """Load what the client and the libraries have deferred, because a user's code may drop the right to read it."""
    if sys.get_lazy_imports() != "all":
        return
    sys.set_lazy_imports("normal")
    sys.set_lazy_imports_filter(None)
    for module_name, module in list(sys.modules.items()):
        if module_name.partition(".")[0] not in _own_client.PACKAGES:
            for name, value in list(getattr(module, "__dict__", {}).items()):
                if isinstance(value, types.LazyImportType):
                    with contextlib.suppress(ImportError):  # it belongs to another platform
                        getattr(module, name)
