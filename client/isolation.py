"""Takes the place of the full package's `tiercast/isolation.py` in the distribution `tiercast-client`.

That distribution has its own copy of the shared modules, so the name `coordinator` is free for the program. However,
the distribution may have been installed over the full package, whose programs catch `tiercast.errors.ConflictError`.
"""

import importlib
import importlib.util
import pathlib
import sys

_PACKAGE = pathlib.Path(__file__).parent


def install() -> None:
    """Use the exception classes of the full package if it is installed too and defines the same classes."""
    theirs, ours = _PACKAGE.with_name("coordinator") / "errors.py", _PACKAGE / "_coordinator" / "errors.py"
    if not theirs.is_file() or theirs.read_bytes() != ours.read_bytes():
        return
    try:
        spec = importlib.util.find_spec("coordinator")
    except ValueError:  # the program has put a module without a specification into `sys.modules`
        return
    if spec is not None and pathlib.Path(spec.origin or "").parent == theirs.parent:
        sys.modules["tiercast._coordinator.errors"] = importlib.import_module("tiercast.errors")
