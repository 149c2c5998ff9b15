"""Checks that the modules, classes and functions of the releases can still be imported.

`modules.txt` in the folder of a release lists its modules. `names.json` lists the public classes and functions of each module.
`documented.txt` lists what the release's documentation offered, with parameters; a colon marks a keyword-only one.
`--freeze COMMIT` writes the first two. `--retire REASON` records internal names that were deleted and have no successor.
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

RETIRED = releases.HERE / "retired"
DOCUMENTED = (
    "coordinator.role",
    "coordinator.effects",
    "coordinator.names",
    "nodeagent.testing",
    "tiercast",
    "tiercast.aio",
)
"""The names in these modules cannot be retired, nor can those in the `documented.txt` of a release."""
HOW_TO_KEEP = (
    "Keep a renamed or moved class or function importable: add a line to ATTRIBUTES in coordinator/renamed.py. "
    "If internal code was deleted and has no successor, record that: "
    ".venv/bin/python -m tests.released.python_names --retire 'REASON'"
)


def modules(release: releases.Release) -> list[str]:
    return (release.folder / "modules.txt").read_text(encoding="utf-8").split()


def promised() -> list[str]:
    """Return every public class and function of the releases since 0.2.0 as `module:name`."""
    frozen = (row for release in releases.ALL[1:] for row in release.read("names").items())
    return sorted({f"{module}:{name}" for module, names in frozen for name in names.split()})


def retired() -> set[str]:
    """Return the names that were recorded as deleted, except for those that must stay."""
    recorded = {name for file in RETIRED.glob("*.json") for name in json.loads(file.read_bytes())["names"]}
    protected = {line.partition("(")[0] for line in documented()}
    return {name for name in recorded - protected if name.partition(":")[0] not in DOCUMENTED}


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
    action = parser.add_mutually_exclusive_group(required=True)
    action.add_argument("--freeze", metavar="COMMIT")
    action.add_argument("--retire", metavar="REASON")
    arguments = parser.parse_args()
    if arguments.freeze:
        _freeze(arguments.freeze)
    elif names := missing():
        formats.record(RETIRED, arguments.retire, {"reason": arguments.retire, "names": names})
        print("\n".join(names))


if __name__ == "__main__":
    main()
