"""Counts the revisions that the agents of one process have received."""

import time


class Receipts:
    """Tracks the newest revision of this process's agents, and how many of them are connected."""

    def __init__(self) -> None:
        self.linked = 0
        self.ups: list[float] = []
        self._digest = ""
        self._count = 0
        self._last = 0.0

    def note(self, digest: str) -> None:
        """Record that one more agent has received this revision and checked its digest."""
        if digest != self._digest:
            self._digest, self._count = digest, 0
        self._count += 1
        self._last = time.monotonic()

    def report(self, digest: str) -> dict[str, object]:
        """Return how many agents have this revision, and when the last of them got it."""
        return {"received": self._count if digest == self._digest else 0, "last": self._last}
