"""Talks to the server agent for a role with `settings`: reads the folder, asks about a freeze, and acknowledges.

The role uses the local socket like any other program, so the agent applies the same rules to both.
"""

import contextlib
import socket
from collections.abc import Callable, Mapping
from typing import NamedTuple

import anyio
import msgspec

from tiercast import errors
from tiercast.api import kv, readers
from tiercast.common import key_names
from tiercast.connection import local_socket
from tiercast.connection.portable import agent
from tiercast_core import role
from tiercast_core.propagation.keys import messages

RETRY_S = 1.0
TURN_S = 10.0  # the agent asks its peers twice, and waits for up to 3 s each time


class Snapshot(NamedTuple):
    """The keys of the folder at one store revision. None stands for a value that is not UTF-8."""

    keys: dict[str, str | None]
    revision: int
    counts_markers: bool = False
    """Whether the agent takes the markers of types for ordinary keys."""


class _Runtime:
    """Lets the client's requests wait in the worker's event loop."""

    async def sleep(self, duration_s: float) -> None:
        await anyio.sleep(duration_s)

    async def wait(self, connection: socket.socket, timeout_s: float | None, *, write: bool = False) -> None:
        with anyio.fail_after(timeout_s):
            await (anyio.wait_writable if write else anyio.wait_readable)(connection)


class _Freeze(msgspec.Struct):
    until: float
    withdrawals: tuple[messages.Withdrawal, ...] = ()


class Feed:
    """One folder at the server agent. The methods raise `TiercastError` on failure, unless they say otherwise."""

    def __init__(self, context: role.Context, folder: str) -> None:
        self._socket, self._runtime = context.socket, _Runtime()
        self.prefix = key_names.absolute(folder)

    async def read(self) -> Snapshot:
        """Return the whole folder, without the keys that are places in the queue of a lock."""
        line = await self._ask({"get": "keys", "key": self.prefix, "prefix": True}, agent.RESPONSE_S)
        # The agent serves a prefix of which any part is published, but this key only if all of the folder is.
        await self._ask({"get": "keys", "key": self.prefix}, agent.RESPONSE_S)
        found = msgspec.json.decode(line, type=kv.LocalKeys)
        items = (item for item in found.items if not key_names.is_named_after_lease(item.name, item.lease))
        keys = {item.name.removeprefix(self.prefix): _decode(item.data) for item in (*items, *(found.types or ()))}
        return Snapshot(keys, found.revision, any(key_names.is_type_marker(item.key) for item in found.items))

    async def follow(self, on_result: Callable[[Snapshot | errors.TiercastError], None]) -> None:
        """Pass on the folder at once and after each change, or why it is not available, until cancelled."""
        while True:
            try:
                with (
                    local_socket.converting_errors(),
                    contextlib.closing(agent.Exchange(self._runtime, self._socket, None)) as watch,
                ):
                    await watch.send({"watch": "keys", "key": self.prefix, "prefix": True})
                    while True:  # only a read tells a withdrawn part of the folder from deleted keys
                        on_result(await self.read())
                        await watch.line()
                        watch.take_backlog()
            except errors.TiercastError as error:
                on_result(error)
            await anyio.sleep(RETRY_S)

    async def frozen_until(self, running: int, newest: int) -> float:
        """Return the Unix time until which a freeze delays a restart between the values of two revisions, or 0. No
        freeze keeps a program on values that an abort or an automatic return has withdrawn.
        """
        freeze = msgspec.json.decode(await self._ask({"get": "freeze"}), type=_Freeze)
        own = (one for one in freeze.withdrawals if one.folder.startswith(self.prefix))
        return 0.0 if any(one.first <= running < one.end <= newest for one in own) else freeze.until

    async def acknowledge(self, ack: readers.Ack) -> readers.Acked:
        """Send a report. After a rollback, the agent can be older than this worker, and know fewer fields."""
        fields = msgspec.to_builtins(ack)
        try:
            line = await self._ask({"ack": fields}, TURN_S if ack.turn else readers.ATTEMPT_S)
        except errors.UsageError:
            if fields.pop("end", None) is None:
                raise
            line = await self._ask({"ack": fields})
        return msgspec.json.decode(line, type=readers.Acked)

    async def _ask(self, request: Mapping[str, object], timeout_s: float = readers.ATTEMPT_S) -> bytes:
        with (
            local_socket.converting_errors(),
            contextlib.closing(agent.Exchange(self._runtime, self._socket, timeout_s)) as exchange,
        ):
            await exchange.send(request)
            return await exchange.line()


def _decode(value: bytes) -> str | None:
    try:
        return value.decode()
    except UnicodeDecodeError:
        return None
