"""Writes the audit entries of remote sessions. Servers with the same result share an entry."""

import collections
from collections.abc import Iterator, Sequence

from coordinator.request import context
from tiercast import errors
from tiercast.api import exec_messages
from tiercast.common import wording
from tiercast_core.host import logs

PART_BYTES = 400  # the coordinator cuts the text of an entry at 480 bytes
SERVERS_BYTES = 200  # leaves space for the result and the beginning of the command

_LOG = logs.Log("mic")


async def audit_session_start(ctx: context.RequestContext, caller: context.Caller, session_id: str, text: str) -> None:
    """Record a text of any length, in as many entries as it needs. The caller must hold the write lock."""
    data, prefix = text.encode(), ""
    while data:
        part = data[:PART_BYTES].decode(errors="ignore")
        await ctx.commit(context.Change((), ctx.state, caller=caller, detail=f"{session_id} {prefix}{part}"))
        data, prefix = data[len(part.encode()) :], "(continued) "


class PendingAuditResults:
    """The results of one caller's sessions that have not been recorded yet."""

    def __init__(self, session_id: str) -> None:
        self._id = session_id
        self._servers: dict[str, list[str]] = collections.defaultdict(list)
        self._callers: dict[str, context.Caller] = {}

    def add(self, caller: context.Caller, server: str, user: str, summary: str, outcome: exec_messages.Outcome) -> None:
        cause = "; ".join(
            filter(
                None,
                (
                    "" if outcome.exit_code is None else f"exit code {outcome.exit_code}",
                    printable(outcome.detail),
                ),
            )
        )
        text = (
            f"{f' as {user}' if user else ''}: "
            f"{outcome.state}{f' ({wording.shorten(cause, 160)})' if cause else ''}: {summary}"
        )
        self._servers[text].append(server)
        self._callers[text] = caller

    async def write(self, ctx: context.RequestContext) -> None:
        """Record the results. Errors are logged, not raised."""
        while self._servers:
            text = next(iter(self._servers))
            caller = self._callers.pop(text)
            for servers in _chunk_server_names(self._servers.pop(text)):
                detail = f"{self._id} on {servers}{text}"
                try:
                    async with ctx.write_lock:
                        await ctx.commit(context.Change((), ctx.state, caller=caller, detail=detail))
                except errors.TiercastError as error:
                    _LOG.warning("could not audit a result", session=self._id, servers=servers, reason=error.message)


def _chunk_server_names(servers: Sequence[str]) -> Iterator[str]:
    text = ""
    for server in sorted(set(servers)):
        if text and len(text) + len(server) > SERVERS_BYTES:
            yield text
            text = ""
        text = f"{text}, {server}" if text else server
    yield text


def printable(text: str) -> str:
    return "".join(one if one.isprintable() else one.encode("unicode_escape").decode() for one in text)
