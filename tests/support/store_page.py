"""Runs the commands of the pages in docs/how-to on test servers.

Law: runs only commands that are on a page; only `--dir`, `--yes`, a passphrase and the test's own addresses and files
are changed.
"""

import pathlib
import re
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence

import msgspec

from bench.demo import cluster
from tests.integration import two_site_cluster as clusters

PAGES = pathlib.Path(__file__).resolve().parents[2] / "docs" / "how-to"
_BLOCK = re.compile(r"^```\w*\n(.*?)^```", re.MULTILINE | re.DOTALL)
_LINE = re.compile(r"^(?:(\w+)\$ | *)(tiercast [^#]+?)\s*(?:#.*)?$")


class Line(msgspec.Struct, frozen=True):
    """One command, and the server on whose machine it runs ("": any machine)."""

    server: str
    words: tuple[str, ...]


def block(holding: str) -> tuple[Line, ...]:
    """The only block of the pages that contains these words."""
    blocks = [one for page in sorted(PAGES.glob("*.md")) for one in _BLOCK.findall(page.read_text(encoding="utf-8"))]
    found = [one for one in blocks if holding in one]
    assert len(found) == 1, f"{len(found)} blocks hold {holding!r}"
    lines = [_LINE.match(line) for line in found[0].splitlines()]
    assert None not in lines, found[0]
    return tuple(Line(one[1] or "", tuple(one[2].split()[1:])) for one in lines if one is not None)


class Operator:
    """Runs a block of commands on the servers of a world."""

    def __init__(self, running: cluster.World, meanings: Mapping[str, str]) -> None:
        """`meanings`: texts of the page and their values in the test (addresses, files)."""
        self.world = running
        self._meanings = meanings
        self.outputs: dict[str, str] = {}
        """The last output of each command, by its first two words."""
        self._joining: list[subprocess.Popen[str]] = []

    def types(self, lines: Sequence[Line], before_apply: Callable[[], object] = lambda: True) -> None:
        """Run every line in order. An apply waits for `before_apply`, like an operator who checks `status` first."""
        for line in lines:
            words = tuple(self._meant(word) for word in line.words)
            if words[0] == "apply":
                clusters.until(before_apply, lambda words=words: f"time for {words}")  # type: ignore[misc]
                ran = self.world.run(*words, "--yes", "--wait", "none")
                assert ran.code == 0, ran
            elif words == ("server", "run"):
                self.world.start(line.server)
            else:
                self._there(line.server or "c1", words)
        for one in self._joining:
            ran = self.world.ended(one, ("store", "join"), time.monotonic())
            assert ran.code == 0, ran
            assert "takes over the store" in ran.out
        self._joining.clear()

    def _there(self, server: str, words: tuple[str, ...]) -> None:
        at = ("--dir", str(self.world.directory(server)))
        if words[:2] == ("store", "join"):
            self._join(server, (*words, *at))
            return
        if words[:2] == ("store", "recover"):
            words = (*words, "--yes")
        if words[1] in {"export-keys", "import-keys"}:
            secret = self.world.root / "passphrase"
            secret.write_text("of this test alone\n")
            words = (*words, "--passphrase-file", str(secret))
        ran = self.world.run(*words, *at)
        assert ran.code == 0, ran
        self.outputs[" ".join(words[:2])] = ran.out
        if words[:2] == ("server", "stop"):
            assert self.world.shells.pop(server).wait(60) == 0

    def _join(self, server: str, words: tuple[str, ...]) -> None:
        """Run in the foreground if the server is stopped, because the command then exits.

        Otherwise run in the background.
        """
        running = self.world.begin(*words)
        if server in self.world.shells:
            self._joining.append(running)
            return
        ran = self.world.ended(running, words, time.monotonic())
        assert ran.code == 0, ran

    def _meant(self, word: str) -> str:
        for reported, here in self._meanings.items():
            word = re.sub(rf"(?<![\w.]){re.escape(reported)}(?![\w])", here, word)
        return word
