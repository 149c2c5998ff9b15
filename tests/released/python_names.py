"""Checks that the modules, classes and functions of the releases can still be imported.

`modules.txt` in the folder of a release lists its modules. `names.json` lists the public classes and functions of each module.
`documented.txt` lists what the release's documentation offered, with parameters; a colon marks a keyword-only one.
`--freeze COMMIT` writes the first two.
`retired.json` lists the internal names that 0.3.0 and 0.4.0 deleted. That list never grows.
"""

import argparse
import ast
import functools
import importlib
import inspect
import json
import pathlib
import subprocess
import tempfile
import warnings
from collections.abc import Iterator
from typing import Any

from tests.released import formats, releases
from tests.support import released_program

RETIRED = releases.HERE / "retired.json"
HOW_TO_KEEP = (
    "Keep a renamed or moved class or function importable: add a line to ATTRIBUTES in coordinator/renamed.py. "
    "If the code was replaced, name its successor there."
)


def modules(release: releases.Release) -> list[str]:
    return (release.folder / "modules.txt").read_text(encoding="utf-8").split()


def promised() -> list[str]:
    """Return every public class and function of the releases since 0.2.0 as `module:name`."""
    frozen = (row for release in releases.ALL[1:] for row in release.read("names").items())
    return sorted({f"{module}:{name}" for module, names in frozen for name in names.split()})


def retired() -> set[str]:
    """Return the names that a released version has already deleted."""
    return set(json.loads(RETIRED.read_bytes()))


def find(place: str) -> object | None:
    """Import `module:name`. Return None if it does not exist."""
    module, _, name = place.partition(":")
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)
        try:
            return functools.reduce(getattr, name.split("."), importlib.import_module(module))
        except (ModuleNotFoundError, AttributeError):
            return None


def missing() -> list[str]:
    """Return the names that can no longer be imported and were not retired."""
    excused = retired()
    return [place for place in promised() if place not in excused and find(place) is None]


def documented() -> list[str]:
    """Return the lines `module:name(parameters)` of every release's `documented.txt`. A default is written as `=`."""
    files = sorted(releases.HERE.glob("*/documented.txt"))
    return [line for file in files for line in file.read_text(encoding="utf-8").splitlines()]


def parameters(function: Any) -> list[str]:
    """Return the parameters of a function or class in the notation of `documented.txt`."""
    marks = {
        inspect.Parameter.KEYWORD_ONLY: ":",
        inspect.Parameter.VAR_POSITIONAL: "*",
        inspect.Parameter.VAR_KEYWORD: "**",
    }
    return [
        f"{marks.get(one.kind, '')}{one.name}{'' if one.default is one.empty else '='}"
        for one in inspect.signature(function).parameters.values()
    ]


def accepts(current: list[str], released: list[str]) -> bool:
    """Return whether every call that was valid for the `released` parameters is valid for the `current` ones."""
    before, now = ([name.rstrip("=") for name in names if name[0] != ":"] for names in (released, current))
    kept = all(
        {name, f"{name}=", name.lstrip(":"), f"{name.lstrip(':')}="}.intersection(current)
        for name in released
    )
    required = {name.lstrip(":") for name in current if name[-1] != "=" and name[0] != "*"}
    return kept and now[: len(before)] == before and required <= {name.lstrip(":") for name in released}


def _public(file: pathlib.Path) -> Iterator[str]:
    for node in ast.parse(file.read_bytes()).body:
        if isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef) and node.name[0] != "_":
            yield node.name


def _freeze(commit: str) -> None:
    listing = ["git", "-C", str(released_program.ROOT), "ls-tree", "-r", "--name-only", commit]
    packages = ("bench", "coordinator", "nodeagent", "tiercast")
    paths = subprocess.check_output([*listing, *packages], text=True).split()
    files = {
        path.removesuffix(".py").removesuffix("/__init__").replace("/", "."): path
        for path in paths
        if path.endswith(".py") and not path.endswith("__main__.py")
    }
    with tempfile.TemporaryDirectory() as place:
        released_program.install(pathlib.Path(place), commit)
        names = {
            module: " ".join(dict.fromkeys(_public(pathlib.Path(place, "source", path))))
            for module, path in sorted(files.items())
            if not module.startswith("bench")
        }
    (releases.HERE / commit / "modules.txt").write_text("\n".join(sorted(files)) + "\n", encoding="utf-8")
    formats.write(releases.HERE / commit / "names.json", {key: one for key, one in names.items() if one})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--freeze", metavar="COMMIT", required=True)
    _freeze(parser.parse_args().freeze)


if __name__ == "__main__":
    main()
