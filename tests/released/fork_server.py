"""Runs a Python script many times from one process that has loaded its modules, each time in a forked child.

Usage: `python fork_server.py SOCKET_FD SCRIPT MODULE...`. Each request is a line of JSON on the socket, answered with
the exit code. It saves the start of the interpreter and the imports of every command, which is most of what a command
costs. The server begins with the given modules, and adds each module that two commands have had to load themselves.
"""

import collections
import contextlib
import gc
import importlib
import json
import os
import pathlib
import signal
import socket
import sys
import tempfile
import traceback
from collections.abc import Iterable
from typing import BinaryIO

OWN_PACKAGES = frozenset({"coordinator", "nodeagent", "tiercast", "tiercast_cli", "tiercast_core"})


def serve(connection: socket.socket, script: str, report: BinaryIO) -> None:
    """Returns in each child, which is then ready to run the script, and at the end of the requests."""
    loads: collections.Counter[str] = collections.Counter()
    with connection.makefile("rwb") as lines:
        for line in lines:
            request = json.loads(line)
            child = os.fork()
            if child == 0:
                become(request, script)
                return
            _, status = os.waitpid(child, 0)
            lines.write(b"%d\n" % os.waitstatus_to_exitcode(status))
            lines.flush()
            report.seek(0)
            loads.update(names := report.read().decode().split())
            report.truncate(report.seek(0))
            if repeated := [name for name in names if loads[name] == 2]:
                load(repeated)
    os._exit(0)


def load(modules: Iterable[str]) -> None:
    for name in modules:
        with contextlib.suppress(ImportError):
            importlib.import_module(name)
    gc.collect()
    gc.freeze()  # otherwise each child copies the pages of all modules when it looks for garbage


def installed_modules() -> list[str]:
    """Return the loaded modules of the product and its libraries. A test may change a module of its own."""
    folders = (sys.prefix + os.sep, sys.base_prefix + os.sep)
    return [
        name
        for name, module in list(sys.modules.items())
        if name.partition(".")[0] in OWN_PACKAGES or _file_of(module).startswith(folders)
    ]


def _file_of(module: object) -> str:
    with contextlib.suppress(AttributeError):  # an ordinary access would load a deferred module
        return str(object.__getattribute__(module, "__file__"))
    return ""


def become(fields: dict[str, object], script: str) -> None:
    """Take over arguments, environment, directory and streams of a request."""
    signal.setitimer(signal.ITIMER_REAL, fields["within_s"])
    os.chdir(str(fields["directory"]))
    os.environ.clear()
    os.environ.update(fields["environment"])  # type: ignore[arg-type,call-overload]
    for number, (name, flags) in enumerate((("stdin", os.O_RDONLY), ("stdout", os.O_WRONLY), ("stderr", os.O_WRONLY))):
        os.dup2(os.open(str(fields[name]), flags), number)
    sys.argv = [script, *fields["words"]]  # type: ignore[misc]


def main() -> None:
    descriptor, script, *modules = sys.argv[1:]
    load(modules)
    with tempfile.TemporaryFile(buffering=0) as report:
        serve(socket.socket(fileno=int(descriptor)), script, report)
        before = set(sys.modules)
        status = played(script)
        report.write(" ".join(name for name in installed_modules() if name not in before).encode())
    end(status)


def played(script: str) -> object:
    """What the script has given to `sys.exit`."""
    code = compile(pathlib.Path(script).read_text(encoding="utf-8"), script, "exec")
    try:
        exec(code, {"__name__": "__main__"})
    except SystemExit as ended:
        return ended.code
    except BaseException:  # noqa: BLE001 as the interpreter does
        traceback.print_exc()
        return 1
    return 0


def end(status: object) -> None:
    """As the interpreter does, but for taking every module apart, which costs more than most commands."""
    if not isinstance(status, int | None):
        print(status, file=sys.stderr)
        status = 1
    for stream in (sys.stdout, sys.stderr):
        stream.flush()
    os._exit(status or 0)


if __name__ == "__main__":
    main()
