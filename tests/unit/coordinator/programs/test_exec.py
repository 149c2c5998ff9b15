"""The coordinator's part of `tiercast exec`: permissions, the audit log, and the pace of a site's line."""

import contextlib

import anyio
import msgspec
import pytest

from coordinator.programs.remote import audit_entries, pace
from coordinator.request import context
from coordinator.state import keys, records
from tests.support import builders, people_world
from tiercast.api import base, exec_messages, people, remote
from tiercast_core.document import exec_policy, expansion, model
from tiercast_core.document.changes import exec_warnings
from tiercast_core.propagation import operations

pytestmark = pytest.mark.anyio
Verb, ID = base.Verb, "0123456789"


@contextlib.asynccontextmanager
async def running(site="north"):
    """Only the site `north` allows commands. Its server n1 is online, and every command exits with code 3."""
    world = people_world.World()
    async with world.running() as (mic, tree):
        server = await world.enroll(mic, "n1")
        document = msgspec.to_builtins(builders.document())
        document["sites"][site]["labels"] = {exec_policy.LABEL: "support"}
        assert (await world.apply(mic, msgspec.convert(document, model.Document)))[0] == ""
        piece = exec_messages.OutputChunk(b"", 0, exec_messages.Outcome("failed", 3))
        tree.answers = {
            operations.EXEC_TICKET.name: ("", b'"ticket"'),
            operations.EXEC_START.name: ("", b""),
            operations.EXEC_READ.name: ("", operations.EXEC_READ.encode_response(piece)),
        }
        tree.connect(server)
        tree.ack(server)
        yield world, mic, tree


async def result(world, mic, server="n1", **how):
    with anyio.fail_after(60):
        while True:
            _, answer = await world.ask(mic, Verb.EXEC_READ, remote.Read(id=ID, offsets={server: 0}, wait_s=5), **how)
            if answer["sessions"][0]["state"] != "running":
                return answer["sessions"][0]["state"]


async def test_an_operator_needs_the_scope_and_reaches_only_its_own_sites_and_sessions():
    async with running() as (world, mic, _tree):
        await world.add(mic, "anna", "operator", password="", sites=people.SiteLimit("north"))
        start = remote.Start(id=ID, servers=("n1",), command=("id",))
        for scopes in ((), ("programs", "cfg"), ("exec:r",)):
            token = await world.new_token(mic, "anna", scopes=scopes)
            assert (await world.ask(mic, Verb.EXEC_START, start, token=token))[0] == "not_allowed"
        token = await world.new_token(mic, "anna", scopes=("exec",))
        _, selected = await world.ask(mic, Verb.EXEC_TARGETS, remote.Select(site="*"), token=token)
        assert {row["site"] for row in selected["servers"]} == {"north"}
        elsewhere = msgspec.structs.replace(start, servers=("n1", "c1"))
        assert (await world.ask(mic, Verb.EXEC_START, elsewhere, token=token))[0] == "not_found"
        file = remote.Open(id=ID, role="mic1", path="x")
        assert (await world.ask(mic, Verb.EXEC_OPEN, file, token=token))[0] == "not_found"
        assert (await world.ask(mic, Verb.EXEC_OPEN, file))[0] == "refused"
        assert (await world.ask(mic, Verb.EXEC_START, start, token=token))[0] == ""
        assert await result(world, mic) == "unknown"
        assert await result(world, mic, token=token) == "failed"


async def test_an_account_of_the_master_site_cannot_run_commands_on_the_coordinator():
    async with running("central") as (world, mic, tree):
        own = mic.ctx.deps.server_id
        tree.connect(own)
        tree.ack(own)
        await world.add(mic, "anna", "operator", password="", sites=people.SiteLimit("central"))
        token = await world.new_token(mic, "anna", scopes=("exec",))
        start = remote.Start(id=ID, servers=("c1",), command=("id",))
        await world.ask(mic, Verb.EXEC_START, start, token=token)
        assert await result(world, mic, "c1", token=token) == "forbidden"
        assert "exec-start" not in [getattr(sent.frame, "verb", "") for sent in tree.sent]
        await world.ask(mic, Verb.EXEC_START, start)
        assert await result(world, mic, "c1") == "failed"


@pytest.mark.parametrize(("site", "warns"), [("central", True), ("north", False)])
def test_the_plan_warns_when_exec_begins_to_reach_a_coordinator(site, warns):
    plain = msgspec.to_builtins(builders.document())
    plain["sites"][site]["labels"] = {exec_policy.LABEL: "support"}
    old, new = map(expansion.expand, (builders.document(), msgspec.convert(plain, model.Document)))
    assert bool(list(exec_warnings.coordinator_exec_warnings(old, new))) == warns
    assert not list(exec_warnings.coordinator_exec_warnings(new, new))


async def test_added_rights_are_neither_inherited_nor_extended_by_a_token_that_lacks_them():
    async with running() as (world, mic, _tree):
        await world.add(mic, "boss", "administrator", password="")
        await world.add(mic, "anna", "operator", password="", sites=people.SiteLimit("north"))
        wide = await world.new_token(mic, "boss", scopes=("people:operator", "exec", "backup", "secrets"))
        _, issued = await world.ask(mic, Verb.TOKEN_CREATE, people.CreateToken(name="anna"), token=wide)
        assert issued["scopes"] == ["people:operator", "secrets:r"]
        await world.new_token(mic, "anna", scopes=("exec",))
        narrow = await world.new_token(mic, "boss", scopes=("people:operator",))
        everywhere = people.SetRole(name="anna", role="operator", sites=people.SiteLimit())
        assert (await world.ask(mic, Verb.PERSON_ROLE, everywhere, token=narrow))[0] == "not_allowed"
        assert (await world.ask(mic, Verb.PERSON_ROLE, everywhere, token=wide))[0] == ""


async def test_servers_with_the_same_result_share_audit_entries():
    async with running() as (_world, mic, _tree):
        results, first = audit_entries.PendingAuditResults(ID), mic.ctx.state.audit_next
        servers, caller = (
            [f"b{number:03}-a" for number in range(200)],
            context.Caller("ada", "", "exec.start", ""),
        )
        for server in servers:
            results.add(caller, server, "support", "id", exec_messages.Outcome("succeeded", 0))
        await results.write(mic.ctx)
        items = (await mic.ctx.store.scan(keys.AUDIT, after=keys.audit(first - 1))).items
        details = [records.AUDIT_ENTRY.decode(item.value).detail for item in items]
        assert len(details) < 10
        assert all(server in "".join(details) for server in servers)


@pytest.mark.parametrize(
    ("verb", "api_request", "key"),
    [(Verb.EXEC_START, remote.Start(id=ID, servers=("n1",), command=("id",), role="db"), "n1"),
     (Verb.EXEC_CONNECT, remote.Connect(id=ID, server="n1", port=22, number=1), "n1#1")],
)  # fmt: skip
async def test_a_document_with_only_a_user_sends_no_order_for_a_role_or_a_port(verb, api_request, key):
    async with running() as (world, mic, tree):
        assert (await world.ask(mic, verb, api_request))[0] == ""
        assert await result(world, mic, key) == "forbidden"
        assert not [sent for sent in tree.sent if getattr(sent.frame, "verb", "").startswith("exec-")]
        _, sent = await world.ask(mic, Verb.EXEC_SEND, remote.Send(id=ID, servers=(key,), offset=0, data=b"x"))
        assert sent["servers"][key] == {"offset": 0, "closed": True}


async def test_the_audit_log_has_the_whole_command_and_its_result_once():
    async with running() as (world, mic, _tree):
        first = mic.ctx.state.audit_next
        start = remote.Start(id=ID, servers=("n1",), command=("echo", "é" * 300, "\x1b[2Jlast"))
        for _ in range(2):
            assert (await world.ask(mic, Verb.EXEC_START, start))[0] == ""
        await result(world, mic)
        stored = [await mic.ctx.store.get(keys.audit(number)) for number in range(first, mic.ctx.state.audit_next)]
        *started, ended = (msgspec.msgpack.decode(item.value, type=records.AuditEntry).detail for item in stored)
        assert "".join(started).count("é") == 300
        assert started[-1].endswith("\\x1b[2Jlast'")
        assert ended.startswith(f"{ID} on n1 as support: failed (exit code 3): echo")


@pytest.mark.parametrize(
    ("operation", "code", "state"),
    [
        ("exec-ticket", "not_allowed", "failed"),
        ("exec-start", "forbidden", "forbidden"),
        ("exec-start", "lost", "failed"),
        ("exec-read", "not_started", "offline"),
        ("exec-read", "no_session", "unknown"),
    ],
)
async def test_the_order_to_start_is_never_repeated(operation, code, state):
    async with running() as (world, mic, tree):
        tree.answers[operation] = (code, b"")
        await world.ask(mic, Verb.EXEC_START, remote.Start(id=ID, servers=("n1",), command=("id",)))
        assert await result(world, mic) == state
        assert [getattr(sent.frame, "verb", "") for sent in tree.sent].count("exec-start") <= 1


@pytest.mark.parametrize(("line", "limit"), [(4_000, None), (16_000, None), (10**7, 16_000)])
@pytest.mark.parametrize("round_trip_s", [0.02, 0.7])
def test_a_piece_keeps_the_line_busy_for_at_most_half_a_second(line, limit, round_trip_s):
    pacing, now, total = pace.PieceSizer(), 0.0, 0
    pacing.measure(0, round_trip_s)
    for _ in range(50):
        size = pacing.piece_bytes(limit)
        assert size / (limit or line) < 0.55
        pacing.measure(size, round_trip_s + size / line)
        now, total = now + round_trip_s + size / line, total + size
    assert total / now > 0.35 * (limit or line)


def test_small_pieces_take_at_most_half_of_the_bandwidth():
    pacing = pace.PieceSizer()
    for _ in range(80):
        pacing.charge(1000, 0.0, 16_000)
    assert pacing.free_at == pytest.approx(10.0)


async def test_an_upload_that_the_server_rejects_fails():
    operation = operations.EXEC_PUT.name
    async with running() as (world, mic, tree):
        document = msgspec.to_builtins(mic.ctx.state.document)
        document["sites"]["north"]["labels"][exec_policy.UPLOAD_LABEL] = "true"
        assert (await world.apply(mic, msgspec.convert(document, model.Document)))[0] == ""
        role = next(one.name for one in mic.ctx.state.expanded.by_server["n1"] if one.type not in model.CORE_TYPES)
        tree.answers[operation] = ("not_allowed", b"")
        put = remote.Put(id=ID, role=role, path="x", name="x", size=0, digest="0" * 64, mode=0o640)
        assert (await world.ask(mic, Verb.EXEC_PUT, put))[0] == ""
        assert await result(world, mic) == "failed"
        assert operation in [getattr(sent.frame, "verb", "") for sent in tree.sent]


async def test_a_short_name_selects_the_role_of_each_site_but_only_together_with_a_selector():
    async with running() as (world, mic, _tree):
        document = msgspec.to_builtins(mic.ctx.state.document)
        for site, server in (("north", "n1"), ("central", "c1")):
            document["roles"][f"{site}-till"] = {"type": "process", "params": {"command": ["till"]}}
            document["structure"][site][server] += (f"{site}-till",)
        document["sites"]["north"]["labels"][exec_policy.ROLES_LABEL] = "north-till"
        assert (await world.apply(mic, msgspec.convert(document, model.Document)))[0] == ""
        assert (await world.ask(mic, Verb.EXEC_TARGETS, remote.Select(role="till")))[0] == "not_found"
        _, selected = await world.ask(mic, Verb.EXEC_TARGETS, remote.Select(role="till", site="*"))
        assert [row["server"] for row in selected["servers"]] == ["c1", "n1"]
        await world.ask(mic, Verb.EXEC_START, remote.Start(id=ID, servers=("n1",), command=("id",), role="till"))
        assert await result(world, mic) == "failed"
