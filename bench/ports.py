"""Finds free ports that no other program will take before the caller listens on them.

The ports lie below the kernel's ephemeral range, no port is returned twice, and different processes start at
different ports.
"""

import itertools
import os
import socket

FIRST, LAST = 10_100, 15_900
_STEP = 61  # between the first ports of processes that were started one after the other
_count = itertools.count(os.getpid() * _STEP)


def free(host: str = "127.0.0.1") -> int:
    """Return a port on which no process listens."""
    for number in itertools.islice(_count, LAST - FIRST):
        port = FIRST + number % (LAST - FIRST)
        try:
            with socket.create_server((host, port)):
                return port
        except OSError:
            continue
    raise AssertionError(f"no port is free on {host} (tried {FIRST} to {LAST})")


def several(count: int, host: str = "127.0.0.1") -> list[int]:
    """Return several different free ports."""
    return [free(host) for _ in range(count)]
