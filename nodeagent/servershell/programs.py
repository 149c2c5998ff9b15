"""Serves requests for the logs and recent exits of the server's programs, reading them from disk on demand.

The size of a response is limited, and a requested name can never reach a file outside `logs/`.
"""

import pathlib
import re
from collections.abc import Callable, Mapping

import anyio
import anyio.to_thread
import msgspec

from coordinator import names
from coordinator.config import references
from coordinator.host import settings
from coordinator.propagation.parent import requests
from nodeagent.servershell import node
from nodeagent.supervision import exits, log_reader

LOOK_S = 0.25  # how late a new line is seen by one who waits for it
WAIT_S = 10.0
ROLES = 1000  # whose exits are told in one answer, some 300 bytes each
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,119}")


class AskedLog(log_reader.Wanted, frozen=True, kw_only=True):
    role: str
    wait_s: float = 0.0


class AskedExits(msgspec.Struct, frozen=True):
    role: str = ""
    """The role whose exits are requested. If it is empty, the response has the last exit of every role, without
    its output.
    """


class Programs:
    """Answers requests for the logs and exits of one server's programs. `nodes` returns the server's current worker
    processes.
    """

    def __init__(
        self, layout: settings.Layout, nodes: Callable[[], Mapping[names.NodeName, node.Node]]
    ) -> None:
        self._logs = layout.logs
        self._nodes = nodes

    async def answer(self, asked: requests.Asked) -> tuple[str, bytes]:
        """Handle a request for logs or exits, and return the error code and the JSON response."""
        try:
            if asked.verb == requests.EXITS:
                return "", await self._exits(msgspec.json.decode(asked.data, type=AskedExits))
            return await self._log(msgspec.json.decode(asked.data, type=AskedLog))
        except (msgspec.DecodeError, UnicodeDecodeError):
            return "usage", b""

    async def _log(self, request: AskedLog) -> tuple[str, bytes]:
        place = self._place(request.role)
        if place is None:
            return requests.NO_LOG, b""
        try:
            page = await anyio.to_thread.run_sync(log_reader.read, place, request)
            with anyio.move_on_after(min(request.wait_s, WAIT_S)):
                while request.follow and request.wait_s > 0 and not page.lines and not page.lost:
                    await anyio.sleep(LOOK_S)
                    later = msgspec.structs.replace(request, after=page.next)
                    page = await anyio.to_thread.run_sync(log_reader.read, place, later)
        except FileNotFoundError:
            return requests.NO_LOG, b""
        except LookupError:
            return requests.NO_RUN, b""
        except ValueError:
            return requests.BAD_CURSOR, b""
        return "", msgspec.json.encode(page)

    def _place(self, role: str) -> pathlib.Path | None:
        """Return the role's own log or, for a role without a program, the log of its worker process."""
        if not _NAME.fullmatch(role):
            return None
        role_log = self._logs / f"{role}.log"
        if role_log.exists():
            return role_log
        for worker in self._nodes().values():
            for planned in () if worker.planned is None else worker.planned.roles:
                if planned.name == role and planned.type not in references.PROGRAMS:
                    return self._logs / f"{worker.name}.log"
        return None

    async def _exits(self, request: AskedExits) -> bytes:
        if request.role:
            history = (
                exits.read(str(self._logs / f"{request.role}.log")) if _NAME.fullmatch(request.role) else None
            )
            return msgspec.json.encode({} if history is None else {request.role: history})
        return msgspec.json.encode(await self.histories())

    async def histories(self) -> Mapping[str, exits.History]:
        """Return the history of every role that has a program, reduced to the restart counts, the start time and
        the last exit. The program's output is omitted.
        """
        roles = [role for worker in self._nodes().values() for role in worker.roles][:ROLES]
        return await anyio.to_thread.run_sync(_brief, self._logs, roles)


def _brief(logs: pathlib.Path, roles: list[names.RoleName]) -> dict[str, exits.History]:
    histories: dict[str, exits.History] = {}
    for role in roles:
        history = exits.read(str(logs / f"{role}.log"))
        if history.began or history.exits:
            last = tuple(msgspec.structs.replace(last_exit, said=()) for last_exit in history.exits[-1:])
            histories[role] = msgspec.structs.replace(history, exits=last)
    return histories
