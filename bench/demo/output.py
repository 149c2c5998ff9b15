"""Prints the numbered steps of the demo, with the observations and the duration of each."""

import contextlib
import pathlib
import time
from collections.abc import Iterable, Iterator

TAIL_LINES = 12
LINE_CHARACTERS = 220


class Show:
    """Prints the demo's output. Each line is printed immediately, so that the progress is visible."""

    def __init__(self, *, verbose: bool = False) -> None:
        self._verbose = verbose
        self._number = 0
        self._began = time.monotonic()

    def print_line(self, line: str = "") -> None:
        """Print one line."""
        print(line, flush=True)

    def seen(self, *lines: str) -> None:
        """Print an observation."""
        for line in lines:
            self.print_line(f"     {line}")

    def detail(self, *lines: str) -> None:
        """Print an observation only if the user has requested details."""
        if self._verbose:
            self.seen(*lines)

    @contextlib.contextmanager
    def step(self, title: str) -> Iterator[None]:
        """Announce a step, and print its duration when it ends, even after an error."""
        self._number += 1
        began = time.monotonic()
        self.print_line(f"{self._number:>2}. {title}")
        try:
            yield
        finally:
            now = time.monotonic()
            self.detail(f"{now - began:.1f} s  (after {now - self._began:.1f} s)")

    def tails(self, files: Iterable[pathlib.Path]) -> None:
        """Print the last lines of logs, for troubleshooting."""
        for file in files:
            try:
                lines = file.read_text(encoding="utf-8", errors="replace").splitlines()
            except OSError:
                continue
            if lines:
                self.print_line(f"--- last lines of {file}")
                for line in lines[-TAIL_LINES:]:
                    self.print_line(f"    {line[:LINE_CHARACTERS]}")
