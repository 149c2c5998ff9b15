"""The entry point of `tiercast`. This module makes sure that pressing Ctrl-C during start-up, while the other
modules are being imported, prints no traceback.

No module of this project may be imported before the signal handler is set.
"""

import atexit
import gc
import os
import signal
import sys
from typing import NoReturn

INTERRUPTED = 130
COLLECT_AFTER = 100_000  # the imports create about as many objects, and none of them is garbage


def main() -> NoReturn:
    """Run the `tiercast` command."""
    # keep SIGINT ignored where the parent process has set that
    handles_sigint = signal.getsignal(signal.SIGINT) is signal.default_int_handler
    if handles_sigint:
        signal.signal(signal.SIGINT, _exit_interrupted)
    if sys.flags.isolated:  # the user's role types stay importable, but cannot replace a module of the command
        sys.path += filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))
    gc.set_threshold(COLLECT_AFTER)
    atexit.register(gc.freeze)  # spares the collections of the interpreter's shutdown
    from coordinator.cli import main as command  # noqa: PLC0415 half of what there is to wait for

    if handles_sigint:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        command.main()
    except KeyboardInterrupt:
        _exit_interrupted()


def _exit_interrupted(*_value: object) -> NoReturn:
    os.write(2, b"interrupted\n")
    os._exit(INTERRUPTED)
