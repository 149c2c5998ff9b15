"""The import hooks that apply the tables of former modules, names and keywords.

Every process loads this module, so a module's entries stay one string until they are needed, and the table of moved
modules is read only when an import finds no file. The former and the current name of a module refer to the same
module object, so classes and state are shared, unless `names.txt` has a section for the former name.
"""

import builtins
import functools
import importlib
import importlib.machinery
import os
import sys
import types
import warnings
from collections.abc import Callable, Sequence
from typing import Any

_ROOTS = ("coordinator.", "nodeagent.", "bench.")
_WITHOUT_WARNING = (
    "coordinator.errors", "coordinator.limits", "coordinator.apitypes.", "coordinator.client.",
    "coordinator.config.findings", "coordinator.support.backlog", "coordinator.support.group_states",
    "coordinator.support.job_messages", "coordinator.support.machine_facts", "coordinator.support.service_messages",
)  # fmt: skip
"""The former modules that releases have offered to programs, or whose classes the client returns or raises."""
_CO_COROUTINE = 0x80  # as in `inspect`, which is slow to import
_unbound_modules: list[types.ModuleType] = []


def _read(file_name: str) -> str:
    with open(f"{__file__.rpartition(os.sep)[0]}{os.sep}{file_name}", "rb") as file:  # noqa: PTH123 pathlib is slow to import
        return file.read().decode()


def _read_sections(file_name: str) -> dict[str, str]:
    """Return the unparsed entries of each module in a table."""
    return dict(section.split("]", 1) for section in _read(file_name).split("\n[")[1:])


def parse_entries(text: str) -> dict[str, str]:
    """Return the lines `old=new` as a mapping."""
    return dict(line.split("=") for line in text.splitlines() if line and line[0] != "#")


NAME_SECTIONS, KEYWORD_SECTIONS = _read_sections("names.txt"), _read_sections("keywords.txt")


@functools.cache
def moved_modules() -> dict[str, str]:
    """Return the current name of each moved module, by its former name."""
    return parse_entries(_read("modules.txt"))


def former_packages() -> set[str]:
    """Return the packages that used to contain the moved modules. If such a package no longer exists on disk,
    importing it creates a module object in memory.
    """
    return {name.rpartition(".")[0] for name in moved_modules()}


def former_names(module: str) -> dict[str, str]:
    """Return the successor of each former name of a module."""
    return parse_entries(NAME_SECTIONS.get(module, ""))


def former_keywords(module: str) -> dict[str, dict[str, str]]:
    """Return the current name of each former keyword, for each function, method and class of a module."""
    by_callable: dict[str, dict[str, str]] = {}
    for former, current in parse_entries(KEYWORD_SECTIONS.get(module, "")).items():
        name, _, keyword = former.removesuffix(")").partition("(")
        by_callable.setdefault(name, {})[keyword] = current
    return by_callable


class Finder:
    """An import finder that resolves the former names of moved modules. It comes last in `sys.meta_path`, so it is
    consulted only for module names that have no file.
    """

    def find_spec(
        self,
        fullname: str,
        path: Sequence[str] | None,  # noqa: ARG002 the signature is importlib's
        target: types.ModuleType | None = None,  # noqa: ARG002
    ) -> importlib.machinery.ModuleSpec | None:
        if not fullname.startswith(_ROOTS):
            return None
        is_package = fullname not in moved_modules()
        if is_package and fullname not in former_packages():
            return None
        return importlib.machinery.ModuleSpec(fullname, self, is_package=is_package)  # type: ignore[arg-type]  # importlib.abc is slow to import

    def create_module(self, _spec: importlib.machinery.ModuleSpec) -> None:
        """Let Python create the module."""

    def exec_module(self, module: types.ModuleType) -> None:
        current_name = moved_modules().get(module.__name__)
        if current_name is None:
            return
        current_module = importlib.import_module(current_name)
        if module.__name__ in NAME_SECTIONS:
            module.__dict__.update(
                {
                    name: value
                    for name, value in vars(current_module).items()
                    if not name.startswith("_") or name == "__getattr__"
                }
            )
            for name, place in former_names(module.__name__).items():
                setattr(module, name, _import_attribute(place))
        else:
            sys.modules[module.__name__] = current_module
        if not module.__name__.startswith(_WITHOUT_WARNING):
            warnings.warn(f"{module.__name__} is {current_name}", DeprecationWarning, stacklevel=2)


def _accept_keywords(function: Callable[..., Any], keywords: dict[str, str]) -> Callable[..., Any]:
    """Return a function that calls `function`, and also accepts the former names in `keywords`."""

    def translate(named: dict[str, object]) -> None:
        for former in [name for name in named if name in keywords]:
            current, name = keywords[former], wrapper.__qualname__
            if current in named:
                raise TypeError(f"{name}() got both {current!r} and its former name {former!r}")
            warnings.warn(f"the argument {former} of {name}() is {current}", DeprecationWarning, stacklevel=3)
            named[current] = named.pop(former)

    def call(*positional: object, **named: object) -> object:
        if not named:
            return function(*positional)
        translate(named)
        return function(*positional, **named)

    async def call_async(*positional: object, **named: object) -> object:
        if named:
            translate(named)
        return await function(*positional, **named)

    is_async = hasattr(function, "__code__") and function.__code__.co_flags & _CO_COROUTINE
    wrapper = functools.update_wrapper(call_async if is_async else call, function)
    vars(wrapper)["former_keywords"] = keywords
    return wrapper


def _accept_keywords_in_place(owner: object, name: str, keywords: dict[str, str]) -> None:
    """Make a function or class of a module, or a method of a class, accept the former names in `keywords`."""
    value = vars(owner)[name]
    if isinstance(value, type) and hasattr(value, "__struct_fields__"):  # see `support.renamed_fields`
        metaclass = type(value)
        construct = _accept_keywords(metaclass.__call__, keywords)
        construct.__qualname__ = name
        value.__class__ = type(metaclass.__name__, (metaclass,), {"__call__": construct})
    elif isinstance(value, type):
        _accept_keywords_in_place(value, "__init__" if "__init__" in vars(value) else "__new__", keywords)
    elif isinstance(value, staticmethod | classmethod):
        setattr(owner, name, type(value)(_accept_keywords(value.__func__, keywords)))
    else:
        setattr(owner, name, _accept_keywords(value, keywords))


class _FormerMember:
    """Forwards the old name of a method or an attribute to its current name."""

    __slots__ = ("_current", "_former", "_keywords")

    def __init__(self, former: str, current: str, keywords: dict[str, str] | None) -> None:
        self._former, self._current, self._keywords = former, current, keywords

    def __get__(self, instance: object, owner: type) -> object:
        self._warn(owner)
        value = getattr(owner if instance is None else instance, self._current)
        return _accept_keywords(value, self._keywords) if self._keywords else value

    def __set__(self, instance: object, value: object) -> None:
        self._warn(type(instance))
        setattr(instance, self._current, value)

    def _warn(self, owner: type) -> None:
        warnings.warn(f"{owner.__name__}.{self._former} is {self._current}", DeprecationWarning, stacklevel=3)


class _AttributeLoader(importlib.machinery.SourceFileLoader):
    """Loads a module from its file, and makes its former names and keywords available."""

    def exec_module(self, module: types.ModuleType) -> None:
        super().exec_module(module)
        _add_former_names(module)


def _add_former_names(module: types.ModuleType) -> None:
    def resolve_former_name(name: str) -> object:
        is_listed = f"\n{name}=" in NAME_SECTIONS.get(module.__name__, "")
        if not is_listed or "." in name:
            raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")
        place = _successors(module.__name__)[name]
        warnings.warn(f"{module.__name__}:{name} is {place}", DeprecationWarning, stacklevel=2)
        return _import_successor(place, former_keywords(module.__name__).get(name))

    names, keywords = former_names(module.__name__), former_keywords(module.__name__)
    for former, current in names.items():
        class_name, _, member = former.rpartition(".")
        if class_name:
            setattr(vars(module)[class_name], member, _FormerMember(member, current, keywords.get(former)))
    for path in keywords.keys() - names.keys():
        class_name, _, name = path.rpartition(".")
        _accept_keywords_in_place(vars(module)[class_name] if class_name else module, name, keywords[path])
    if vars(module).setdefault("__getattr__", resolve_former_name) is resolve_former_name:
        _unbound_modules.append(module)


def bind_former_names() -> None:
    """Turn the former names of the loaded modules into ordinary attributes, which work without a warning.

    CPython does not optimize any attribute lookup in a module that has `__getattr__`. A module keeps that function if a
    former name would hide a built-in name from its code, or if a successor is not loaded.
    """
    while _unbound_modules:
        module = _unbound_modules.pop()
        places, keywords = _successors(module.__name__), former_keywords(module.__name__)
        if places.keys().isdisjoint(vars(builtins)) and all(map(_is_loaded, places.values())):
            for name, place in places.items():
                vars(module).setdefault(name, _import_successor(place, keywords.get(name)))
            vars(module).pop("__getattr__", None)


def _successors(module: str) -> dict[str, str]:
    """Return the successor of each former top-level name of a module, in the form `module:name`."""
    return {
        name: current if ":" in current else f"{module}:{current}"
        for name, current in former_names(module).items()
        if "." not in name
    }


def _is_loaded(place: str) -> bool:
    module, _, name = place.partition(":")
    return module in sys.modules and name in vars(sys.modules[module])


def _import_successor(place: str, keywords: dict[str, str] | None) -> object:
    value = _import_attribute(place)
    return _accept_keywords(value, keywords) if keywords else value


class _AttributeFinder:
    """An import finder that selects `_AttributeLoader` for modules with former names or keywords. It comes first in
    `sys.meta_path`.
    """

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: types.ModuleType | None = None
    ) -> importlib.machinery.ModuleSpec | None:
        if fullname.startswith("coordinator.client.portable"):  # Python would load the files of the moved package again
            return Finder().find_spec(fullname, path)
        if fullname not in NAME_SECTIONS and fullname not in KEYWORD_SECTIONS:
            return None
        spec = importlib.machinery.PathFinder.find_spec(fullname, path, target)
        if spec is None or not isinstance(spec.loader, importlib.machinery.SourceFileLoader):
            return None
        spec.loader = _AttributeLoader(fullname, spec.loader.path)
        return spec


def _import_attribute(place: str) -> Any:  # noqa: ANN401 any class, function or constant
    module, _, name = place.partition(":")
    return getattr(importlib.import_module(module), name)


def install() -> None:
    """Install the import hooks that resolve former module and attribute names. The top-level packages call this
    function on import, and repeated calls have no effect.
    """
    if not any(isinstance(finder, Finder) for finder in sys.meta_path):
        loaded = {*sys.modules} & {*NAME_SECTIONS, *KEYWORD_SECTIONS}  # the program has used the client first
        sys.meta_path.insert(0, _AttributeFinder())
        sys.meta_path.append(Finder())
        for name in loaded:
            _add_former_names(importlib.import_module(name))
