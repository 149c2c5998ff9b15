"""Denies the requests that a copy of a server's disk signs with the server's key. Such a request can arrive through
another server agent, which does not know that the original is connected.
"""

from coordinator.request import context
from tiercast import errors
from tiercast_core import names
from tiercast_core.propagation.parent import seniority


def reject_cloned_server(ctx: context.RequestContext, caller: context.Caller, server: names.ServerId) -> None:
    """Raise `RefusedError` if the caller is a copy of `server`, and the original is connected."""
    if ctx.master.machines.is_duplicate_machine(server, caller.claim):
        hint = "remove the copy from this machine with `tiercast server uninstall --purge`"
        raise errors.RefusedError(seniority.REJECTED, hint=hint)
