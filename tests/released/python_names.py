"""Checks that the modules, classes and functions of the releases can still be imported and called.

`modules.txt` in the folder of a release lists its modules. `names.json.xz` lists the public classes and functions of each module.
`signatures.txt` lists the signatures that no earlier release had. `--freeze COMMIT` writes these three files.
`documented.txt` lists what the release's documentation offered.
`retired.json` lists the internal names that 0.3.0 and 0.4.0 deleted, and `changed_signatures.txt` the internal signatures
that releases up to 0.5.0 changed. These two lists never grow.
"""

import argparse
import ast
import functools
import importlib
import json
import pathlib
import subprocess
import tempfile
import warnings
from collections.abc import Iterator

from tests.released import formats, releases, signatures
from tests.support import released_program

RETIRED = releases.HERE / "retired.json"
HOW_TO_KEEP = (
    "Keep a renamed or moved class or function importable: add a line to ATTRIBUTES in coordinator/renamed.py. "
    "If its successor takes other arguments, name a function there that accepts the released ones. "
    "Add new parameters and fields last, with a default."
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


def _lines(pattern: str) -> list[str]:
    files = sorted(releases.HERE.glob(pattern))
    return [line for file in files for line in file.read_text(encoding="utf-8").splitlines()]


def documented() -> list[str]:
    """Return the lines `module:name(parameters)` of everything that a release has documented."""
    return _lines("*/documented.txt")


def released_signatures() -> list[str]:
    """Return the lines `module:name(parameters)` of every public function, class and method of every release."""
    return _lines("*/signatures.txt")


def changed_signatures() -> set[str]:
    """Return the signatures that a released version has already changed or deleted."""
    return set(_lines("changed_signatures.txt"))


def is_kept(line: str) -> bool:
    """Return whether a name can be imported, and still accepts every call that its signature in `line` allowed."""
    place, is_callable, released = line.removesuffix(")").partition("(")
    found = find(place)
    return found is not None and (not is_callable or signatures.binds(found, released.split()))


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
        python = released_program.install(pathlib.Path(place), commit).with_name("python")
        names = {
            module: " ".join(dict.fromkeys(_public(pathlib.Path(place, "source", path))))
            for module, path in sorted(files.items())
            if not module.startswith("bench")
        }
        lines = subprocess.check_output([python, "-I", signatures.__file__, *names], text=True).splitlines()
    known = set(released_signatures())
    with (releases.HERE / commit / "signatures.txt").open("a", encoding="utf-8") as file:
        file.writelines(f"{line}\n" for line in lines if line not in known)
    (releases.HERE / commit / "modules.txt").write_text("\n".join(sorted(files)) + "\n", encoding="utf-8")
    formats.write(releases.HERE / commit / "names.json.xz", {key: one for key, one in names.items() if one})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--freeze", metavar="COMMIT", required=True)
    _freeze(parser.parse_args().freeze)


if __name__ == "__main__":
    main()
