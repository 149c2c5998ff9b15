"""Makes sure that the server is built on the package `tiercast` that was installed with it.

Another package of that name may come first in `sys.path`. In particular, a program that uses the local client sets
`PYTHONPATH=/opt/tiercast/lib`, and the commands and servers that it starts inherit that variable.
"""

import importlib
import os
import sys

_ROOT = __file__.rsplit(os.sep, 2)[0]
FOLDER = f"{_ROOT}{os.sep}tiercast"
PACKAGES = ("coordinator", "nodeagent", "tiercast_cli", "tiercast_core")
"""The packages that are built on the client."""


def _is_own_process() -> bool:
    """Return whether this process was started as Tiercast's command or as one of its modules."""
    first, *arguments = sys.argv or [""]
    if first in {"-m", "-c"}:  # `sys.argv` does not name the module or the code yet
        started = "".join(sys.orig_argv[-len(arguments) - 1 :][:1])
        return started.partition(".")[0] in PACKAGES or "from tiercast_cli." in started
    return first.rpartition(os.sep)[2] == "tiercast"


IS_OWN_PROCESS = _is_own_process()
"""Tells the package `tiercast` not to load the client. Unlike an environment variable, this does not reach programs."""


def finish_loading() -> None:
    """Load the client before a user's code runs in this process, because that code may fork or drop privileges."""
    getattr(sys.modules.get("tiercast"), "_load_client", lambda: None)()


def is_installed() -> bool:
    """Return whether the package exists. Uninstalling the distribution `tiercast-client` removes it."""
    return os.access(f"{FOLDER}{os.sep}__init__.py", os.F_OK)


def load() -> None:
    """Import the package. If the program has already imported another one, add the subpackages to that one."""
    if "tiercast" not in sys.modules and is_installed():
        sys.path.insert(0, _ROOT)
        try:
            importlib.import_module("tiercast")
        finally:
            sys.path.remove(_ROOT)
    folders = getattr(sys.modules.get("tiercast"), "__path__", [])
    if FOLDER not in folders:
        folders.append(FOLDER)
