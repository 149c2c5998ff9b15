"""Checks that the public classes and functions of the previous release can still be imported and called.

`documented.txt` in the release's folder lists them. `--freeze COMMIT` writes that file from the public modules.
"""

import argparse
import functools
import importlib
import pathlib
import subprocess
import tempfile

from tests.released import releases, signatures
from tests.support import released_program

PUBLIC_MODULES = ("tiercast", "tiercast.aio", "tiercast.testing", "coordinator.role", "nodeagent.testing")
WITH_PRIVATE_CONSTRUCTOR = ("tiercast:Settings",)
"""Exported classes whose instances a program only receives."""
CHANGED: dict[str, str] = {}
"""The parameters that were removed on purpose, together with their attributes. CHANGELOG.md has the upgrade steps."""


def find(place: str, default: object = None) -> object:
    """Import `module:name`. Return the default if it does not exist."""
    module, _, name = place.partition(":")
    try:
        return functools.reduce(getattr, name.split("."), importlib.import_module(module))
    except ModuleNotFoundError, AttributeError:
        return default


def documented() -> list[str]:
    """Return the lines `module:name(parameters)` of everything that the previous release has documented."""
    text = (releases.PREVIOUS.folder / "documented.txt").read_text(encoding="utf-8")
    return text.splitlines()


def is_kept(line: str) -> bool:
    """Return whether a name can be imported, and still accepts every call that its signature in `line` allowed."""
    place, is_callable, released = line.removesuffix(")").partition("(")
    owner, _, attribute = place.rpartition(".")
    if CHANGED.get(owner) == f"{attribute}=":
        return True
    kept = [parameter for parameter in released.split() if parameter != CHANGED.get(place)]
    absent = object()  # an attribute may have the value None
    found = find(place, absent)
    has_signature = is_callable and place not in WITH_PRIVATE_CONSTRUCTOR
    return found is not absent and (not has_signature or signatures.binds(found, kept))


def _freeze(commit: str) -> None:
    with tempfile.TemporaryDirectory() as directory:
        python = released_program.install(pathlib.Path(directory), commit).with_name("python")
        lines = subprocess.check_output([python, "-I", signatures.__file__, *PUBLIC_MODULES])
    (releases.HERE / commit / "documented.txt").write_bytes(lines)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--freeze", metavar="COMMIT", required=True)
    _freeze(parser.parse_args().freeze)


if __name__ == "__main__":
    main()
