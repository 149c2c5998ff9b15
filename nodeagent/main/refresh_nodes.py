"""Implements `tiercast server refresh`, which restarts the worker processes that run an older version and reports
the progress.
"""

import threading
from collections.abc import Callable, Iterator
from typing import Any

import msgspec

from tiercast import errors
from tiercast.common import clock, limits
from tiercast_core.document import long_stops

POLL_INTERVAL_S = 0.5
NODE_S = limits.NODE_STOP_TIMEOUT_S + limits.READY_TIMEOUT_S
"""The time that one worker process may take to stop and become ready again."""


def refresh(ask: Callable[[str], bytes], *, everything: bool) -> Iterator[str]:
    """Ask the server agent to restart its outdated worker processes, and yield lines that report the progress.

    If `everything` is set, worker processes that run users' roles are restarted too. Raises `TimedOutError` if a
    worker process does not become ready, and `NotAllowedError` if the server agent itself runs an older version.
    """
    before = _nodes(ask("status"))
    old = {name for name, entry in before.items() if entry.get("outdated") and (everything or entry["ours"])}
    left = sorted(name for name, entry in before.items() if entry.get("outdated") and name not in old)
    try:
        ask("refresh-all" if everything else "refresh")
    except errors.NotAllowedError:
        raise errors.NotAllowedError(
            "the server agent itself still runs an older version",
            hint=(
                "restart the server agent first (send it SIGTERM, then run `tiercast server run`); the worker "
                "processes keep running"
            ),
        ) from None
    timer, pause = clock.SystemClock(), threading.Event()
    deadline = timer.monotonic() + NODE_S
    while old:
        pause.wait(POLL_INTERVAL_S)
        now = _nodes(ask("status"))
        if any(role.get("code") == long_stops.DRAINING for item in now.values() for role in item.get("roles", ())):
            deadline = timer.monotonic() + NODE_S
        for name in sorted(old):
            item = now.get(name)
            if item is None or (item["program"] and not item["outdated"]):
                old.discard(name)
                deadline = timer.monotonic() + NODE_S
                yield f"refreshed {name}"
        if timer.monotonic() > deadline:
            raise errors.TimedOutError(
                f"these worker processes did not become ready with the new version: {', '.join(sorted(old))}",
                hint="run `tiercast server status` to see the cause; the remaining worker processes were not restarted",
            )
    if not left and not any(entry.get("outdated") for entry in before.values()):
        yield "nothing to do: all worker processes run the same version as the server agent"
    if left:
        yield f"skipped {', '.join(left)}: these worker processes run your own programs; use --all to restart them too"


def _nodes(status: bytes) -> dict[str, dict[str, Any]]:
    return {item["node"]: item for item in msgspec.json.decode(status)["nodes"]}
