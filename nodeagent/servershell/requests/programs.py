"""Serves requests for the logs and recent exits of the server's programs, reading them from disk on demand.

The size of a response is limited, and a requested name can never reach a file outside `logs/`.
"""

import pathlib
import re
from collections.abc import Callable, Mapping

import anyio
import anyio.to_thread
import msgspec

from nodeagent.servershell.workers import node
from nodeagent.supervision import exits, limit_note, log_reader
from tiercast.api import program_messages
from tiercast.common import settings
from tiercast_core import names
from tiercast_core.document import references
from tiercast_core.host import file_status
from tiercast_core.propagation import operations

POLL_INTERVAL_S = 0.25  # how late a new line is seen by one who waits for it
WAIT_S = 10.0
ROLES = 1000  # roles whose exits are reported in one response, about 300 bytes each
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,119}")


class ProgramRequests:
    """Answers requests for the logs and exits of one server's programs. `nodes` returns the server's current worker
    processes.
    """

    def __init__(
        self, layout: settings.ServerDirectoryLayout, nodes: Callable[[], Mapping[names.NodeName, node.Node]]
    ) -> None:
        self._logs, self._directories = layout.logs, layout.nodes
        self._nodes = nodes

    async def log(self, request: program_messages.LogRequest) -> program_messages.LogPage:
        """Return a page of a role's output. Raises `RejectedError` if there is no such page."""
        place = self._log_path(request.role)
        if place is None:
            raise operations.RejectedError(program_messages.NO_LOG)
        try:
            page = await anyio.to_thread.run_sync(log_reader.read, place, request)
            with anyio.move_on_after(min(request.wait_s, WAIT_S)):
                while request.follow and request.wait_s > 0 and not page.lines and not page.lost:
                    await anyio.sleep(POLL_INTERVAL_S)
                    later = msgspec.structs.replace(request, after=page.next)
                    page = await anyio.to_thread.run_sync(log_reader.read, place, later)
        except FileNotFoundError as error:
            raise operations.RejectedError(program_messages.NO_LOG) from error
        except LookupError as error:
            raise operations.RejectedError(program_messages.NO_RUN) from error
        except ValueError as error:
            raise operations.RejectedError(program_messages.BAD_CURSOR) from error
        return page

    def _log_path(self, role: str) -> pathlib.Path | None:
        """Return the role's own log or, for a role without a program, the log of its worker process."""
        if not _NAME.fullmatch(role):
            return None
        role_log = self._logs / f"{role}.log"
        if file_status.exists(role_log):
            return role_log
        for worker in self._nodes().values():
            for planned in () if worker.planned is None else worker.planned.roles:
                if planned.name == role and planned.type not in references.PROGRAMS:
                    return self._logs / f"{worker.name}.log"
        return None

    async def exits(self, request: program_messages.ExitsRequest) -> dict[str, program_messages.History]:
        """Return the recent exits of one role, or the last exit of every role."""
        if not request.role:
            return dict(await self.histories())
        if not _NAME.fullmatch(request.role):
            return {}
        history = exits.read(str(self._logs / f"{request.role}.log"))
        for worker in self._nodes().values():
            if request.role in worker.roles:
                note = limit_note.read(self._directories / worker.name, request.role)
                history = msgspec.structs.replace(history, memory_limit=note)
        return {request.role: history}

    async def histories(self) -> Mapping[str, program_messages.History]:
        """Return the history of every role that has a program, reduced to the restart counts, the start time and
        the last exit. The program's output is omitted.
        """
        roles = [role for worker in self._nodes().values() for role in worker.roles][:ROLES]
        return await anyio.to_thread.run_sync(_brief_histories, self._logs, roles)


def _brief_histories(logs: pathlib.Path, roles: list[names.RoleName]) -> dict[str, program_messages.History]:
    histories: dict[str, program_messages.History] = {}
    for role in roles:
        history = exits.read(str(logs / f"{role}.log"))
        if history.began or history.exits:
            last = tuple(msgspec.structs.replace(last_exit, said=()) for last_exit in history.exits[-1:])
            histories[role] = msgspec.structs.replace(history, exits=last)
    return histories
