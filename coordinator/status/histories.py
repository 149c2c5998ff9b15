"""Asks a server for the recent exits of its programs. The result is empty if the server cannot report them."""

from collections.abc import Mapping

from coordinator.request import context, server_requests
from tiercast.api import base, program_messages
from tiercast_core import names
from tiercast_core.propagation import operations


async def fetch_exit_history(
    ctx: context.RequestContext, server: names.ServerId, role: str = ""
) -> Mapping[str, program_messages.History]:
    """Return the exit history, keyed by role. If no role is given, return the history of all roles, but without
    their program output.
    """
    histories = await ctx.servers.try_call(operations.EXITS, server, program_messages.ExitsRequest(role))
    return {} if isinstance(histories, server_requests.Failure) else histories


def summarize_history(known: program_messages.History | None) -> base.ProgramView | None:
    if known is None:
        return None
    last = known.exits[-1] if known.exits else program_messages.Exit(0.0, "")
    return base.ProgramView(sum(known.restarts.values()), last.at, last.why)
