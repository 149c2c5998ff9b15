"""Servers as the demo runs them, controlled by a command line whose interpreter and modules are loaded once.

A test asks for `status` until something is so; of such a command nine tenths are the start of Python and its imports.
"""

import signal
import time
from collections.abc import Mapping

from bench.demo import addresses, cluster, observe
from tests.released import system


class World(cluster.World):
    """Leaving it ends the loaded programs, too."""

    def __init__(
        self, places: Mapping[str, addresses.ServerAddress] = addresses.PLACES, command_s: float | None = None
    ) -> None:
        super().__init__(places, command_s)
        self._loaded: dict[tuple[str, ...], system.Commands] = {}

    def run(self, *words: str, given: str = "", **variables: str) -> cluster.Ran:
        """As of the demo, with a text for it to read and more environment variables. `begin` starts a Python of its
        own, for commands in the background.
        """
        program, inside, begun = cluster.command(), self.inside.get("", ()), time.monotonic()
        if (key := (*inside, program)) not in self._loaded:
            self._loaded[key] = system.Commands(program, self._environment, self.root, inside)
        ran = self._loaded[key].run(words, given, self._environment | variables, self._command_s)
        if ran.code == -signal.SIGALRM:
            raise observe.UnseenError(f"`tiercast {' '.join(words)}` has not ended after {self._command_s:g} s")
        return cluster.Ran(words, ran.code, ran.out, ran.stderr, time.monotonic() - begun)

    def end(self) -> None:
        """End every process and remove every file."""
        for loaded in self._loaded.values():
            loaded.end()
        self._loaded.clear()
        super().end()
