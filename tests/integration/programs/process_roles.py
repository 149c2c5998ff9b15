"""Roles of type `process` with small real programs, and a decorator that runs an async test of them."""

import functools
from collections.abc import Callable, Coroutine
from typing import Any

import anyio

from tests.integration import processes

SERVICE = """
import os, pathlib, signal, socket, sys, time
path = pathlib.Path(sys.argv[2])
def show(*_):
    print("pid", os.getpid(), "config", path.read_text(), flush=True)
signal.signal(signal.SIGHUP, show)
show()  # before it is ready, for a test reads what it said then
listener = socket.create_server(("127.0.0.1", int(sys.argv[1])))
while True:
    listener.accept()[0].close()
"""
QUICK = {"after": "20ms"}


def asynchronous(test: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    @functools.wraps(test)
    def run(**fixtures: Any) -> None:
        anyio.run(functools.partial(test, **fixtures))

    return run


def service(port: int, config: str, **more: Any) -> tuple[str, str, dict[str, Any]]:
    return (
        "web1",
        "process",
        {
            "command": [*processes.python(SERVICE), str(port), "{files}/service.conf"],
            "files": {"service.conf": config},
            "reload": "SIGHUP",
            "ready": {"tcp": port},
            **more,
        },
    )


def plain(script: str, **more: Any) -> tuple[str, str, dict[str, Any]]:
    return ("web1", "process", {"command": list(processes.python(script)), "ready": QUICK, **more})


def sh(script: str, **more: Any) -> tuple[str, str, dict[str, Any]]:
    return ("web1", "process", {"command": ["sh", "-c", script], "ready": QUICK, **more})
