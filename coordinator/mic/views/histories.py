"""Asks a server for the recent exits of its programs. The result is empty if the server cannot report them."""

from collections.abc import Mapping

import msgspec

from coordinator import names
from coordinator.apitypes import base, programs
from coordinator.mic.request import context
from coordinator.propagation.parent import requests


async def asked(
    ctx: context.RequestContext, server: names.ServerId, role: str = ""
) -> Mapping[str, programs.History]:
    """Return the exit history, keyed by role. If no role is given, return the history of all roles, but without
    their program output.
    """
    code, answer = await ctx.servers.ask(server, requests.EXITS, msgspec.json.encode({"role": role}))
    if code:
        return {}
    try:
        return msgspec.json.decode(answer, type=dict[str, programs.History])
    except (msgspec.DecodeError, UnicodeDecodeError):
        return {}


def brief(known: programs.History | None) -> base.ProgramView | None:
    if known is None:
        return None
    last = known.exits[-1] if known.exits else programs.Exit(0.0, "")
    return base.ProgramView(sum(known.restarts.values()), last.at, last.why)
