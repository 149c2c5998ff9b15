"""Starts the server agent and its fork server from one interpreter, so that they share the memory of their common code.

1. `tiercast server run` calls `restart`, which replaces the process with a fresh interpreter. The options, the command
   line and the environment wait in a file in memory.
2. That interpreter loads the common code and forks. The child becomes the fork server, and closes the file unread. It
   therefore knows as little as a fork server that is started later.
3. The parent takes back its command line and environment, and runs the server agent.

Sharing is only an optimization. If a fresh interpreter could behave differently, the process is not replaced.
"""

import contextlib
import importlib
import json
import os
import pathlib
import re
import signal
import sys
import time
from collections.abc import Mapping
from typing import NoReturn

from nodeagent.supervision import fork_protocol, process_title
from tiercast_core.support import syscalls

COMMAND, DEV_COMMAND = "server-agent", "dev-agent"
COMMAND_LINE = "tiercast_cli.main"
"""The module that reports errors. The agent loads it only after an error, because it needs almost 2 MiB."""
_NOT_RESTORABLE = re.compile(r"PYTHON(?!DONTWRITEBYTECODE$|UNBUFFERED$)|LD_|GLIBC_|MALLOC_|OPENSSL_|CRYPTOGRAPHY_|$")
"""Matches the environment variables that Python or a library reads as it loads, and a variable without a name."""
_PROCESS_NAME = pathlib.Path("/proc/self/comm")
_STREAMS = (0, 1, 2)


def restart(directory: pathlib.Path, options: Mapping[str, object], command: str = COMMAND) -> None:
    """Replace this process with a fresh interpreter that passes `options` to `run_server.start`. Return if that is not
    possible. The agent of `tiercast dev` passes `DEV_COMMAND`, which prefers a quick start to the most shared memory.
    """
    with contextlib.suppress(OSError):
        if not ((command == DEV_COMMAND or _is_plain_command()) and _can_reexec()):
            return
        name = os.fsdecode(_PROCESS_NAME.read_bytes().removesuffix(b"\n"))
        with os.fdopen(syscalls.memfd_create(COMMAND), "w", encoding="ascii") as file:
            json.dump([options, sys.orig_argv, sys.argv, dict(os.environ), name], file)
            file.seek(0)
            os.set_inheritable(file.fileno(), True)
            blocked = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})  # or Ctrl-C prints a traceback
            try:
                _execute(command, directory, file.fileno())
            finally:
                signal.pthread_sigmask(signal.SIG_SETMASK, blocked)


def _is_plain_command() -> bool:
    return sys.orig_argv[1:] in (sys.argv, ["-P", *sys.argv]) and pathlib.Path(sys.argv[0]).name == "tiercast"


def _can_reexec() -> bool:
    """Return whether this process has nothing that a fresh interpreter would lose."""
    return (
        sys.getfilesystemencoding() == "utf-8"
        and not any(map(_NOT_RESTORABLE.match, os.environ))
        and all(map(os.get_inheritable, _STREAMS))
        and process_title.is_replaceable()
    )


def _execute(command: str, directory: pathlib.Path, descriptor: int) -> NoReturn:
    """Execute the fresh interpreter, with room for the command lines and environments of the agent and the workers."""
    worker_bytes = len(os.fsencode(directory.resolve()) + os.fsencode(directory)) + len(fork_protocol.RESERVE)
    argv_bytes = sum(len(os.fsencode(word)) + 1 for word in sys.orig_argv)
    environment_bytes = sum(len(name) + len(value) + 2 for name, value in os.environb.items())
    argv = fork_protocol.argv(command, str(directory), str(descriptor), "_" * max(worker_bytes, argv_bytes))
    environment = {**fork_protocol.ENVIRONMENT, "RESERVE": "_" * max(worker_bytes, environment_bytes)}
    os.execve(argv[0], argv, environment)  # noqa: S606 this interpreter, with fixed arguments


def run_agent(descriptor: int) -> NoReturn:
    """Restore what `restart` has saved in the file `descriptor`, run the server agent, and exit."""
    with os.fdopen(descriptor, encoding="ascii") as file:
        options, title, sys.argv, environment, name = json.load(file)
    try:
        process_title.replace(title, environment)
        with contextlib.suppress(OSError):
            _PROCESS_NAME.write_bytes(os.fsencode(name))
        time.tzset()
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})
        from nodeagent.main import run_server  # noqa: PLC0415 worker processes do not need it

        sys.exit(run_server.start(**options))
    except (Exception, KeyboardInterrupt) as error:  # noqa: BLE001 it is reported below
        failure = error
    sys.exit(importlib.import_module(COMMAND_LINE).report(failure))
