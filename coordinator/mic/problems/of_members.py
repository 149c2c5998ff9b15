"""Finds the store members that have not joined the store."""

from collections.abc import Iterator

from coordinator.mic.members import prepare
from coordinator.mic.request import context
from tiercast.api import problems


def find_problems(ctx: context.RequestContext) -> Iterator[problems.OpenProblem]:
    """Yield the problems."""
    for server, reason in ctx.component(prepare.MissingMembers).items():
        summary, command = f"{server} has not joined the store", f"tiercast roles --on {server}"
        yield problems.OpenProblem(
            f"{problems.STORE}/join/{server}", problems.STORE, problems.WARNING, summary, reason, command
        )
