"""Puts together the folder of a release: Tiercast, its dependencies, its Python and the notice of their licences."""

import pathlib
import platform
from collections.abc import Mapping, Sequence

from distribution import archive, interpreter, notices, wheels

CHECKOUT = pathlib.Path(__file__).resolve().parent.parent
WHEELS, INTERPRETERS = CHECKOUT / "build" / "wheels", CHECKOUT / "build" / "python"


def fill(
    folder: pathlib.Path,
    version: str,
    platforms: Sequence[wheels.Platform],
    pythons: Mapping[str, interpreter.Interpreter],
) -> bytes:
    """Add the files of a release to `folder`, and return its index. `pythons` has the interpreter for each
    architecture, or is empty if the release uses the machine's Python.
    """
    archive.assemble(CHECKOUT, wheels.fetch(CHECKOUT, WHEELS, platforms), version, folder)
    interpreter.strip(path for path in folder.glob("lib/**/*.so") if b".debug_info\0" in path.read_bytes())
    for architecture, python in pythons.items():
        interpreter.copy(python, folder / "python" / architecture)
        if architecture == platform.machine():
            interpreter.check_copy(python, folder / "python" / architecture)
    notices.write(folder, (path for python in pythons.values() for path in interpreter.licences(python)))
    return archive.write_index(folder, version, platforms, platforms[0].python if pythons else "")
