"""Serves consecutive `send` requests of one connection from the outbox's disk thread.

Passing each request from the event loop to that thread and back costs more CPU time than the write and its sync. While
one program sends entry after entry, the thread therefore reads the connection itself.

Invariants:

- A response is sent only after `answer` has returned it, and no byte of the connection is lost or reordered.
- The thread never blocks on the client without also watching for its other work.
"""

import contextlib
import select
import socket
from collections.abc import Callable

LONGEST_S = 0.25  # the server agent cannot stop during a burst
_RECEIVE_BYTES = 64 * 1024


class Burst:
    """The event loop must not use the connection while `serve` runs. Afterwards, it sends `unsent`, and continues to
    read the next request after `unread`.
    """

    def __init__(self, connection: socket.socket, request: bytes, now: Callable[[], float]) -> None:
        self._connection, self._now = connection, now
        self.unread, self.unsent = request, b""

    def serve(self, answer: Callable[[bytes], bytes | None], interruption: int) -> None:
        """Respond to requests until the descriptor `interruption` is readable, the time is up, or `answer` returns None
        for a request. The errors of `answer` propagate.
        """
        poller, until = select.poll(), self._now() + LONGEST_S
        poller.register(self._connection.fileno(), select.POLLIN)
        poller.register(interruption, select.POLLIN)
        only_connection = [(self._connection.fileno(), select.POLLIN)]
        while self.unread and (response := answer(self.unread)) is not None:
            self.unread, self.unsent = b"", response
            with contextlib.suppress(OSError):  # the event loop meets the same error, and handles it
                self.unsent = response[self._connection.send(response) :]
                left_s = until - self._now()
                if not self.unsent and left_s > 0 and poller.poll(1000 * left_s) == only_connection:
                    self.unread = self._connection.recv(_RECEIVE_BYTES)
