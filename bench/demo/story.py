"""Holds the state of one demo run, and the checks that all steps share.

The demo verifies each change by querying the running programs, never by trusting `tiercast status`. It asks the CLI
only for what the programs cannot show: which servers are unassigned or offline, and whether a rollout has
converged.
"""

import pathlib
import time
from collections.abc import Callable

from bench.demo import addresses, cluster, documents, engine, observe, output
from bench.demo.observe import UnseenError

READY_S = 60.0
WAIT = "80s"  # an apply that has not converged by then names the missing servers
POLL_S = 0.1
NORTH = "north"


class Story:
    """The state of one demo run: its servers, its current document, and the processes that were last observed."""

    def __init__(self, world: cluster.World, shown: output.Show, kind: engine.Kind = engine.Kind.RAFT) -> None:
        self.world = world
        self.engine = kind
        self.show = shown
        self.programs: documents.Programs = {}
        self.processes: dict[str, observe.Process] = {}
        """The process of each role, as it was last observed."""
        self.fixed: dict[observe.Endpoint, observe.Process] = {}
        """The processes that hold the ports of the coordinator, the web role and the server agents. They are
        checked after every step.
        """
        self.closing = ""
        """The last output line of the `tiercast apply` during which the site north caught up."""
        self._text = addresses.document().read_text(encoding="utf-8")

    # --- the document ---------------------------------------------------------------------------------------------

    def file(self, edition: documents.Edition) -> pathlib.Path:
        """Return the path of a revision's document. The first revision uses the example file."""
        if not edition.edits:
            return addresses.document()
        return self.world.root / f"two-sites-{edition.revision}.yaml"

    def edit(self, edition: documents.Edition) -> list[str]:
        """Apply an edition's edits to the current document, write the result to a file, and return the changed
        lines.
        """
        old, self._text = self._text, documents.edited(self._text, edition.edits)
        self.file(edition).write_text(self._text, encoding="utf-8")
        return documents.differing(old, self._text)

    def apply_argv(self, edition: documents.Edition, level: str) -> tuple[str, ...]:
        """Return the command that applies a revision."""
        return ("apply", str(self.file(edition)), "--yes", "--wait", level, "--timeout", WAIT)

    # --- processes -------------------------------------------------------------------------------------------------

    def see(self, edition: documents.Edition, *, central: bool = False) -> dict[str, observe.Process]:
        """Check that every program serves the expected output for the revision `edition`. Raises `UnseenError` if
        an output is wrong. If `central` is set, the programs at the site `north` are skipped.

        The method also records the current process of each role. It returns the previously recorded processes, so
        that the caller can detect restarts.
        """
        before = self.processes
        programs = {r: p for r, p in edition.programs.items() if not (central and is_north(p))}
        self.processes = dict(observe.seen(programs, edition.revision))
        self.programs = programs
        return before

    def kept(self, before: dict[str, observe.Process]) -> None:
        """Raise `UnseenError` if a role has restarted. `before` maps each role to check to its earlier process."""
        for role, process in before.items():
            now = self.processes[role]
            if now != process:
                raise UnseenError(
                    f"{role} should not have restarted, but its pid changed from {process.pid} to {now.pid}"
                )

    def hold(self, *endpoints: observe.Endpoint) -> None:
        """Record which processes listen on these ports, so that `held` can later check that they have not
        restarted.
        """
        for endpoint in endpoints:
            self.fixed[endpoint] = observe.holder(endpoint)

    def held(self) -> None:
        """Raise `UnseenError` if the coordinator, the web role or a server agent has restarted."""
        for endpoint, process in self.fixed.items():
            now = observe.holder(endpoint)
            if now != process:
                where = f"{endpoint[0]}:{endpoint[1]}"
                raise UnseenError(
                    f"the process that listens on {where} should not have restarted, but its pid changed from "
                    f"{process.pid} to {now.pid}"
                )

    # --- the command line -----------------------------------------------------------------------------------------

    def run(self, *words: str) -> cluster.Ran:
        """Run a command. Raises `UnseenError` if it fails."""
        return good(self.world.run(*words))

    def until(self, condition: Callable[[], object], what: str) -> None:
        """Return once the condition holds. Raises `UnseenError` on a timeout, or if a server agent has exited."""
        until = time.monotonic() + READY_S
        while not condition():
            if fallen := self.world.fallen():
                raise UnseenError(f"the server agent of {', '.join(fallen)} exited unexpectedly")
            if time.monotonic() > until:
                raise UnseenError(f"timed out after {READY_S:g} s while waiting until {what}")
            time.sleep(POLL_S)


def good(ran: cluster.Ran) -> cluster.Ran:
    """Return the result of a command. Raises `UnseenError` if the command failed."""
    if ran.code:
        text = f"{ran.out}\n{ran.stderr}".strip()
        raise UnseenError(f"`tiercast {' '.join(ran.argv)}` failed with exit code {ran.code}: {text}")
    return ran


def converged(ran: cluster.Ran) -> str:
    """Return the closing line of an apply. Raises `UnseenError` unless the apply converged on all servers."""
    if not good(ran).last.startswith("converged: "):
        raise UnseenError(f"`tiercast apply` did not report convergence; its last line was {ran.last!r}")
    return ran.last


def is_north(program: documents.Program) -> bool:
    """Return whether a program runs on the site that the demo disconnects."""
    return addresses.PLACES[program.server].site == NORTH
