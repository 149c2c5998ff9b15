"""What a ServerShell answers about the programs of its roles, from its disk."""

import pathlib
from types import SimpleNamespace
from typing import Any, cast

import anyio
import msgspec
import pytest

from nodeagent.servershell.requests import programs
from nodeagent.servershell.workers import node
from nodeagent.supervision import exits, log_writer
from tiercast.api import program_messages
from tiercast.common import settings
from tiercast_core import names
from tiercast_core.propagation import operations

pytestmark = pytest.mark.anyio
NODE = names.NodeName("dc1+web1@10.0.0.1")


class Server:
    """Two roles in one node: a program, and one without."""

    def __init__(self, root: pathlib.Path) -> None:
        self.logs = root / "logs"
        planned = [SimpleNamespace(name="web1", type="process"), SimpleNamespace(name="dc1", type="dc")]
        one = SimpleNamespace(name=NODE, planned=SimpleNamespace(roles=planned), roles=("web1", "dc1"))
        nodes = cast("dict[names.NodeName, node.Node]", {NODE: one})
        self.programs = programs.ProgramRequests(settings.ServerDirectoryLayout(root), lambda: nodes)

    async def ask(self, verb: str, **fields: Any) -> tuple[str, Any]:
        data = msgspec.json.encode(fields)
        operation = operations.TABLE[verb]
        try:
            response = await getattr(self.programs, verb)(operation.decode_request(data))
        except operations.FAILURES as error:
            return operations.failure(error)[0], None
        return "", msgspec.json.decode(operation.encode_response(response))


async def test_a_log_is_read_and_a_new_line_waited_for(tmp_path: pathlib.Path) -> None:
    server = Server(tmp_path)
    assert await server.ask(operations.LOG.name, role="web1") == (program_messages.NO_LOG, None)
    writer = log_writer.Writer(server.logs / "web1.log", 10**6)
    writer.begin_run(1)
    writer.write(b"one\ntwo\n", 2000)
    code, page = await server.ask(operations.LOG.name, role="web1", tail=1, follow=True)
    assert (code, page["lines"]) == ("", [{"at": 2.0, "text": "two"}])
    async with anyio.create_task_group() as tasks:

        async def later() -> None:
            writer.write(b"three\n", 3000)

        tasks.start_soon(later)
        code, page = await server.ask(operations.LOG.name, role="web1", after=page["next"], follow=True, wait_s=9.0)
    assert [one["text"] for one in page["lines"]] == ["three"]
    code, page = await server.ask(operations.LOG.name, role="web1", after=page["next"], follow=True, wait_s=0.3)
    assert (code, page["lines"]) == ("", [])
    assert (await server.ask(operations.LOG.name, role="web1", previous=True))[0] == program_messages.NO_RUN
    assert (await server.ask(operations.LOG.name, role="web1", after="nonsense"))[0] == program_messages.BAD_CURSOR


@pytest.mark.parametrize("role", ["../identity/key", "", ".", "web1.log", "dc1+web1@10.0.0.1", "x" * 500])
async def test_no_name_leads_out_of_the_logs_of_roles(tmp_path: pathlib.Path, role: str) -> None:
    server = Server(tmp_path)
    server.logs.mkdir()
    (tmp_path / "identity").mkdir()
    for name in ("../identity/key.log", "web1.log.log", f"{NODE}.log"):
        (server.logs / name).write_text("not yours\n", encoding="utf-8")
    assert await server.ask(operations.LOG.name, role=role) == (program_messages.NO_LOG, None)
    code, found = await server.ask(operations.EXITS.name, role=role)
    assert (code, found) == ("", {})


async def test_a_role_without_a_program_shows_the_log_of_its_node(tmp_path: pathlib.Path) -> None:
    server = Server(tmp_path)
    server.logs.mkdir()
    line = '{"time":"2026-01-02T03:04:05.678Z","level":"info"}'
    (server.logs / f"{NODE}.log").write_text(f"{line}\n", encoding="utf-8")
    code, page = await server.ask(operations.LOG.name, role="dc1")
    assert (code, page["lines"]) == ("", [{"at": 1767323045.678, "text": line}])
    assert await server.ask(operations.LOG.name, role="web1") == (program_messages.NO_LOG, None)


async def test_exits_of_one_role_are_whole_and_those_of_all_are_brief(tmp_path: pathlib.Path) -> None:
    server = Server(tmp_path)
    server.logs.mkdir()
    log = str(server.logs / "web1.log")
    known = program_messages.History()
    for at in (1.0, 2.0):
        known = exits.with_exit(
            exits.with_start(known, at), program_messages.Exit(at + 0.5, exits.CRASH, 1, said=("fatal",))
        )
    exits.write(log, known)
    code, found = await server.ask(operations.EXITS.name, role="web1")
    assert [one["said"] for one in found["web1"]["exits"]] == [["fatal"]] * 2
    code, found = await server.ask(operations.EXITS.name)
    assert (code, list(found), found["web1"]["restarts"]) == ("", ["web1"], {"crash": 1})
    assert [(one["at"], one["said"]) for one in found["web1"]["exits"]] == [(2.5, [])]
    assert await server.ask(operations.LOG.name, role=1) == ("usage", None)
