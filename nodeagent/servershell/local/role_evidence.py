"""Reads what the files of a `process` role say about its program, whether or not the program reports, and adds the
rejections that the program reports only to the agent.
"""

import contextlib
import pathlib
from typing import NamedTuple

from nodeagent.supervision import exits
from tiercast.api import program_messages, readers
from tiercast.common import wording
from tiercast_core.document import expansion
from tiercast_core.propagation.keys import program_hosts
from tiercast_core.settings import program_problems

PROBLEMS = 16  # of one role; a program has one for each model that rejects its folder


class Rejection(NamedTuple):
    program: str
    revision: int
    prefix: str


class RoleFiles(NamedTuple):
    """The server's folders that have the roles' logs and state directories."""

    logs: pathlib.Path
    state: pathlib.Path

    def find_failures(self, name: str, wall: float) -> list[tuple[float, str]]:
        """Return how long ago and why the program has exited unasked or has failed its probe, oldest first."""
        history = exits.read(str(self.logs / f"{name}.log"))
        failed = (one for one in history.exits if one.why in {exits.CRASH, exits.PROBE} and one.at <= wall)
        return [(wall - one.at, _describe_exit(one)) for one in failed]

    def find_rejections(self, role: expansion.PlacedRole) -> list[Rejection]:
        matches = map(
            program_problems.REJECTION_LINE.fullmatch,
            program_problems.read_several(self.state / role.identity, PROBLEMS),
        )
        return [Rejection(one[1], int(one[2]), one[3]) for one in matches if one]

    def record_rejection(self, role: expansion.PlacedRole, ack: readers.Ack | None) -> None:
        """Let the role's status show a rejection, or none. The text omits the reason, which can quote a value."""
        text = f"{ack.program} rejects revision {ack.rejected} of the settings in {ack.prefix}" if ack else ""
        with contextlib.suppress(OSError):  # the next report tries again
            program_problems.report_rejection(self.state / role.identity, wording.escape_line_breaks(text))


def _describe_exit(one: program_messages.Exit) -> str:
    if one.why == exits.PROBE:
        return "the health probe has failed"
    if one.status == 0:
        return program_hosts.COMPLETED
    if one.signal:
        return f"the program was killed by {one.signal}"
    return "the program has exited" + ("" if one.status is None else f" with code {one.status}")
