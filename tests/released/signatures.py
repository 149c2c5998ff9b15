"""Describes the signatures of public functions, classes and methods, and binds the calls that a signature allowed.

A signature is a list of parameters. `=` marks a default, `:` a keyword-only parameter and `/` a positional-only one.
As a script, the module prints the signatures in the given modules. It runs on the code of a release, so it must import
only the standard library.
"""

import contextlib
import importlib
import inspect
import sys
from collections.abc import Iterator
from typing import Any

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
        unnamed = max(
            (n + 1 for n, one in enumerate(positional) if one[0] in "/_" or one == "self"), default=0
        )
        for count in (len(positional), unnamed):
            keywords = [one.lstrip(":") for one in given if one not in positional[:count]]
            yield positional[:count], {name: name for name in keywords}


def binds(function: Any, released: list[str]) -> bool:
    """Return whether `function` accepts the calls that the signature `released` allowed, and receives each argument
    in the same parameter.
    """
    try:
        signature = inspect.signature(function)
        bound = [signature.bind(*positional, **named).arguments for positional, named in _calls(released)]
    except (TypeError, ValueError):
        return False
    variadic = {one.count("*") for one in released if one[0] == "*"}
    return variadic <= {one.count("*") for one in parameters(function)} and all(
        not isinstance(value, str) or value == name or value[0] in "/_"
        for arguments in bound
        for name, value in arguments.items()
    )


def _lines(name: str) -> Iterator[str]:
    for attribute, value in vars(importlib.import_module(name)).items():
        if attribute[0] == "_" or not callable(value) or getattr(value, "__module__", "") != name:
            continue
        methods = [
            method
            for method in (vars(value) if inspect.isclass(value) else ())
            if method[0] != "_"
            and inspect.isroutine(vars(value)[method])
            and callable(getattr(value, method))
        ]
        for path, one in ((attribute, value), *((f"{attribute}.{m}", getattr(value, m)) for m in methods)):
            with contextlib.suppress(ValueError):  # a plain subclass of a built-in class has no signature
                yield f"{name}:{path}({' '.join(parameters(one))})"


if __name__ == "__main__":
    print(*(line for module in sys.argv[1:] for line in _lines(module)), sep="\n")
