"""Lets the client work in a program that has its own module named `coordinator`.

The client is built on Tiercast's package of that name. If the name belongs to another module, the package is loaded
under a private name, and the import statements of the package and of the client are redirected to it. Otherwise, this
module does nothing. The distribution `tiercast-client` needs no redirection, and replaces this module.
"""

import builtins
import importlib.machinery
import importlib.util
import pathlib
import sys
import types
from collections.abc import Mapping, Sequence

_NAME, _PRIVATE = "coordinator", "_tiercast_coordinator"
_FOLDER = pathlib.Path(__file__).parent.with_name(_NAME)


def _import(
    name: str,
    own_globals: Mapping[str, object] | None = None,
    own_locals: Mapping[str, object] | None = None,
    fromlist: Sequence[str] = (),
    level: int = 0,
) -> types.ModuleType:
    if not level and name.partition(".")[0] == _NAME:
        name = _PRIVATE + name.removeprefix(_NAME)
    return builtins.__import__(name, own_globals, own_locals, fromlist, level)


class _Loader(importlib.machinery.SourceFileLoader):
    def exec_module(self, module: types.ModuleType) -> None:
        vars(module)["__builtins__"] = vars(builtins) | {"__import__": _import}
        super().exec_module(module)


class _Finder:
    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: types.ModuleType | None = None
    ) -> importlib.machinery.ModuleSpec | None:
        if not fullname.startswith((f"{_PRIVATE}.", "tiercast.")):
            return None
        spec = importlib.machinery.PathFinder.find_spec(fullname, path, target)
        if spec is not None and isinstance(spec.loader, importlib.machinery.SourceFileLoader):
            spec.loader = _Loader(fullname, spec.loader.path)
        return spec


def _is_name_taken() -> bool:
    try:
        spec = importlib.util.find_spec(_NAME)
    except ValueError:  # the program has put a module without a specification into `sys.modules`
        return True
    return spec is None or pathlib.Path(spec.origin or "").resolve() != (_FOLDER / "__init__.py").resolve()


def install() -> None:
    """Load the package `coordinator` under its private name if the program has taken the public one."""
    if _PRIVATE not in sys.modules and _FOLDER.is_dir() and _is_name_taken():
        spec = importlib.machinery.ModuleSpec(_PRIVATE, None, is_package=True)
        spec.submodule_search_locations = [str(_FOLDER)]
        sys.modules[_PRIVATE] = importlib.util.module_from_spec(spec)
        sys.meta_path.insert(0, _Finder())
