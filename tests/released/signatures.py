"""Describes the signatures of public functions, classes and methods, and binds the calls that a signature allowed.

A signature is a list of parameters. `=` marks a default, `:` a keyword-only parameter and `/` a positional-only one.
As a script, the module prints the names and signatures that the given modules offer. It runs on the code of a release,
so it must import only the standard library.
"""

import contextlib
import enum
import importlib
import inspect
import re
import sys
import typing
from collections.abc import Iterator
from typing import Any

_PACKAGES = ("coordinator", "nodeagent", "tiercast", "tiercast_cli", "tiercast_core")
_MARKS = {
    inspect.Parameter.POSITIONAL_ONLY: "/",
    inspect.Parameter.KEYWORD_ONLY: ":",
    inspect.Parameter.VAR_POSITIONAL: "*",
    inspect.Parameter.VAR_KEYWORD: "**",
}


def parameters(function: Any) -> list[str]:
    """Return the signature of a function or class."""
    return [
        f"{_MARKS.get(one.kind, '')}{one.name}{'' if one.default is one.empty else '='}"
        for one in inspect.signature(function).parameters.values()
    ]


def _calls(released: list[str]) -> Iterator[tuple[list[str], dict[str, str]]]:
    """Yield the longest and the shortest call, with positional and with named arguments. Each argument's value is the
    name of its parameter. A caller never names `self`, or a parameter that begins with an underscore.
    """
    named = [one for one in released if one[0] != "*"]
    for given in ([one.rstrip("=") for one in named], [one for one in named if one[-1] != "="]):
        positional = [one for one in given if one[0] != ":"]
        unnamed = max((n + 1 for n, one in enumerate(positional) if one[0] in "/_" or one == "self"), default=0)
        for count in (len(positional), unnamed):
            keywords = [one.lstrip(":") for one in given if one not in positional[:count]]
            yield positional[:count], {name: name for name in keywords}


def former_keywords(function: Any) -> dict[str, str]:
    """Return the former keywords that a function or a class's constructor translates, with their current names."""
    candidates = [function]
    if inspect.isclass(function):
        candidates = [function.__init__, function.__new__, type(function).__call__]
    return next((one.former_keywords for one in candidates if hasattr(one, "former_keywords")), {})


def binds(function: Any, released: list[str]) -> bool:
    """Return whether `function` accepts the calls that the signature `released` allowed, and receives each argument
    in the same parameter. A parameter may have been renamed if the function translates its former name.
    """
    keywords = former_keywords(function)
    released = [re.sub(r"\w+", lambda name: keywords.get(name[0], name[0]), one) for one in released]
    try:
        signature = inspect.signature(function)
        bound = [signature.bind(*positional, **named).arguments for positional, named in _calls(released)]
    except TypeError, ValueError:
        return False
    variadic = {one.count("*") for one in released if one[0] == "*"}
    return variadic <= {one.count("*") for one in parameters(function)} and all(
        not isinstance(value, str) or value == name or value[0] in "/_"
        for arguments in bound
        for name, value in arguments.items()
    )


def _is_own_class(value: Any) -> bool:
    return isinstance(value, type) and value.__module__.partition(".")[0] in _PACKAGES


def _list_members(owner: type) -> list[str]:
    """Return the public attributes of a class that it defines or inherits from another class of Tiercast."""
    names = (name for base in owner.__mro__ if _is_own_class(base) for name in vars(base))
    return sorted({name for name in names if name[0] != "_"})


def _describe(path: str, value: Any) -> str:
    """Return the path with the signature, or the path alone for a value that a program does not call."""
    is_enumeration = isinstance(value, enum.EnumMeta)
    if (inspect.isroutine(value) or inspect.isclass(value)) and not is_enumeration:
        with contextlib.suppress(ValueError):  # a plain subclass of a built-in class has no signature
            return f"{path}({' '.join(parameters(value))})"
    return path


def _find_classes(annotation: Any) -> Iterator[type]:
    if _is_own_class(origin := typing.get_origin(annotation) or annotation):
        yield origin
    for argument in annotation if isinstance(annotation, list) else typing.get_args(annotation):
        yield from _find_classes(argument)


def _find_exposed_classes(value: Any) -> Iterator[type]:
    """Yield the classes of Tiercast that a function returns, or that a class has in a public field."""
    value = value.fget if isinstance(value, property) else value
    if inspect.isfunction(value) or inspect.isclass(value):
        for name, annotation in typing.get_type_hints(value).items():
            if name == "return" or (inspect.isclass(value) and name[0] != "_"):
                yield from _find_classes(annotation)


def _list_exports(module_name: str) -> Iterator[tuple[str, Any]]:
    module = importlib.import_module(module_name)
    exported = getattr(module, "__all__", None)
    for name, value in vars(module).items():
        is_constant_or_alias = name.isupper() or typing.get_origin(value) is not None
        is_defined_here = is_constant_or_alias or getattr(value, "__module__", "") == module_name
        if name in exported if exported else name[0] != "_" and is_defined_here:
            yield f"{module_name}:{name}", value


def _describe_modules(module_names: list[str]) -> Iterator[str]:
    """Describe what the modules export, and then the classes that the exports expose. A program receives instances of
    an exposed class and does not create them, so its constructor is left out.
    """
    pending = [export for name in module_names for export in _list_exports(name)]
    exported_paths = {path for path, _ in pending}
    seen = {value for _, value in pending if inspect.isclass(value)}
    for path, value in pending:
        members = {name: getattr(value, name) for name in _list_members(value)} if _is_own_class(value) else {}
        yield _describe(path, value) if path in exported_paths else path
        yield from (_describe(f"{path}.{name}", member) for name, member in members.items())
        for exposed in (found for one in (value, *members.values()) for found in _find_exposed_classes(one)):
            if exposed not in seen and exposed.__name__[0] != "_":
                seen.add(exposed)
                pending.append((f"{exposed.__module__}:{exposed.__qualname__}", exposed))


if __name__ == "__main__":
    print(*_describe_modules(sys.argv[1:]), sep="\n")
