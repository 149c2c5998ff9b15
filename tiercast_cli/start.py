"""The entry point of `tiercast`. This module makes sure that pressing Ctrl-C during start-up, while the other
modules are being imported, prints no traceback.

Before the signal handler is set, this module may import only what the package `tiercast_core` has already loaded, and
`lazy_imports`.
"""

import atexit
import gc
import os
import signal
import sys
from typing import NoReturn

from tiercast_core import _own_client
from tiercast_core.host import lazy_imports

INTERRUPTED = 130
COLLECT_AFTER = 100_000  # the imports create about as many objects, and none of them is garbage
FREQUENT = frozenset({"kv", "status"})
"""The commands that scripts run most often. They start no server and load no code of the user."""
LONG_RUNNING = frozenset({
    "bench", "demo", "dev", "exec", "port-forward", "server", "store", "upgrade", "watch",
    "kv lock", "kv take", "kv watch",
})  # fmt: skip
"""The commands that may outlive an upgrade of their own files. Lazy imports would then mix two versions."""
LONG_RUNNING_OPTIONS = frozenset({"--follow", "-f", "--restart", "--watch", "-w"})


def main() -> NoReturn:
    """Run the `tiercast` command."""
    # keep SIGINT ignored where the parent process has set that
    handles_sigint = signal.getsignal(signal.SIGINT) is signal.default_int_handler
    if handles_sigint:
        signal.signal(signal.SIGINT, _exit_interrupted)
    if not _own_client.is_installed():
        sys.exit(
            f"error: the files in {_own_client.FOLDER} are missing; uninstalling tiercast-client removes them\n"
            "hint: install the full package again, for example with `pip install --force-reinstall --no-deps .` in a "
            "checkout"
        )
    if sys.argv[1:] == ["store", "ready"]:
        _probe_readiness()
    if sys.flags.isolated:  # the user's role types stay importable, but cannot replace a module of the command
        sys.path += filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))
    gc.set_threshold(COLLECT_AFTER)
    atexit.register(gc.freeze)  # spares the collections of the interpreter's shutdown
    codes: list[object] = []
    is_probe = sys.argv[1:] == ["server", "status"]
    if is_probe or not is_long_running(sys.argv[1:]):
        lazy_imports.begin()
    if is_probe or FREQUENT.intersection(sys.argv[1:2]):
        atexit.register(_skip_teardown, codes)
    from tiercast_cli import main as command  # noqa: PLC0415 half of what there is to wait for

    if handles_sigint:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        command.main()
    except KeyboardInterrupt:
        _exit_interrupted()
    except SystemExit as ending:
        codes.append(ending.code)
        raise


def is_long_running(arguments: list[str]) -> bool:
    """Return whether a command line may keep its process running indefinitely."""
    words = [word.removeprefix("builtin:") for word in arguments[:2]]
    return bool(LONG_RUNNING & {*words[:1], " ".join(words)} or LONG_RUNNING_OPTIONS.intersection(arguments))


def _probe_readiness() -> None:
    """Run `store ready` without loading the command line, and exit. Return if the socket is not in its usual place."""
    path = f"{os.environ.get('TIERCAST_DIR') or '/var/lib/tiercast'}/run/store.sock"
    if os.access(path, os.W_OK):
        from tiercast_core.host import ready_probe  # noqa: PLC0415 only this command needs it

        code = ready_probe.report(path)
        _skip_teardown([code])
        sys.exit(code)


def _skip_teardown(codes: list[object]) -> None:
    """Exit without freeing every module. Python calls this function after it has joined the threads and called the exit
    handlers of the command. If the output cannot be written, Python reports that as usual.
    """
    if codes and isinstance(codes[0], int):
        try:
            sys.stdout.flush()
            sys.stderr.flush()
        except OSError, ValueError:
            return
        os._exit(codes[0])


def _exit_interrupted(*_value: object) -> NoReturn:
    os.write(2, b"interrupted\n")
    os._exit(INTERRUPTED)
