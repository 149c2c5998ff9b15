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

    def __init__(self, places: Mapping[str, addresses.ServerAddress] = addresses.PLACES) -> None:
        super().__init__(places)
        self._loaded: dict[str, system.Commands] = {}

    def run(self, *words: str, given: str = "", **variables: str) -> cluster.Ran:
        """As of the demo, with a text for it to read and more environment variables. `begin` starts a Python of its
        own, for commands in the background.
        """
        program, begun = cluster.command(), time.monotonic()
        if program not in self._loaded:
            self._loaded[program] = system.Commands(program, self._environment, self.root)
        ran = self._loaded[program].run(words, given, variables, cluster.COMMAND_S)
        if ran.code == -signal.SIGALRM:
            raise observe.UnseenError(f"`tiercast {' '.join(words)}` has not ended after {cluster.COMMAND_S:g} s")
        return cluster.Ran(words, ran.code, ran.out, ran.stderr, time.monotonic() - begun)

    def end(self) -> None:
        """End every process and remove every file."""
        for loaded in self._loaded.values():
            loaded.end()
        self._loaded.clear()
        super().end()
