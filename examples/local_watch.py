#!/usr/bin/env python3
"""Watches the configuration of the local server. Uses only the standard library, and works while the server is offline.

If Tiercast runs this program, TIERCAST_SOCKET holds the path of the socket. Otherwise, pass the path of `run/view.sock`
in the server's data directory.
"""

import json
import os
import socket
import sys
import time
from collections.abc import Iterator
from typing import Any

RETRY_S = 0.5  # the server agent restarts within seconds, and the last view stays valid until then


def views(path: str, what: str = "view") -> Iterator[dict[str, Any]]:
    """Yield the current view, then a new one after every change. `what="document"` adds the whole document."""
    previous, warned = None, False
    while True:
        try:
            with socket.socket(socket.AF_UNIX) as connection:
                connection.connect(path)
                connection.sendall(json.dumps({"watch": what}).encode() + b"\n")
                for line in connection.makefile("rb"):
                    view = json.loads(line)
                    if "error" in view:
                        raise SystemExit(view["error"])
                    if view != previous:  # the server repeats the view after a reconnection
                        previous = view
                        yield view
        except OSError as problem:
            if previous is None and not warned:
                print(f"{path}: {problem.strerror}; trying again", file=sys.stderr)
            warned = True
        time.sleep(RETRY_S)


if __name__ == "__main__":
    socket_path = sys.argv[1] if len(sys.argv) > 1 else os.environ.get("TIERCAST_SOCKET", "")
    if not socket_path:
        raise SystemExit("pass the path of the socket, which is run/view.sock in the server's data directory")
    for view in views(socket_path):
        print(f"revision {view['revision']}: {', '.join(view['roles']) or 'nothing here'}", flush=True)
