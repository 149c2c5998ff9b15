"""What MIC makes of questions about the programs of roles: which servers are queried, what an old or absent server
means, signed orders.
"""

from typing import Any

import msgspec
import pytest

from coordinator.auth import accounts
from coordinator.mic import dispatch, service
from coordinator.programs import logs
from coordinator.request import context, program_output
from nodeagent.roles.programs import captured
from tests.support import agent_status, builders, mic_world
from tiercast import errors
from tiercast.api import base, program_messages, programs, views
from tiercast_core import names
from tiercast_core.propagation import operations
from tiercast_core.propagation.parent import requests
from tiercast_core.propagation.protocol import messages, orders
from tiercast_core.trust import signing

pytestmark = pytest.mark.anyio
Verb = base.Verb
LINE = program_messages.LogLine(1700000000.5, "started")
PAGE = program_messages.LogPage((LINE,), "1.8")
HISTORY = program_messages.History(
    5.0,
    {"crash": 2},
    (
        program_messages.Exit(1.0, "crash", 1, said=("fatal",)),
        program_messages.Exit(4.0, "crash", signal="SIGSEGV"),
    ),
)
ROLE = base.RoleView("web1", "process", "healthy", "ready", "r2", "", "")
STATUS = agent_status.encoded({"nodes": [base.NodeView("web1@n1", "running", 7, 0, (ROLE,))]})


async def placed() -> tuple[mic_world.World, service.Mic, mic_world.Tree]:
    world = mic_world.World()
    served, tree = await world.open()
    n1 = await world.enroll(served, "n1")
    code, answer = await world.apply(served, builders.document())
    assert code == "", answer
    for server in (mic_world.FIRST, n1):
        tree.connect(server)
        tree.ack(server)
    tree.answers = {
        "status": ("", STATUS),
        operations.EXITS.name: ("", msgspec.json.encode({"web1": HISTORY})),
        operations.LOG.name: ("", msgspec.json.encode(PAGE)),
        operations.RESTART.name: ("", b""),
    }
    return world, served, tree


def last_ask(tree: mic_world.Tree, verb: str) -> messages.Ask:
    return [one.frame for one in tree.sent if isinstance(one.frame, messages.Ask) and one.frame.verb == verb][-1]


async def test_a_role_is_described_by_its_server_with_its_last_exits_first() -> None:
    world, served, tree = await placed()
    code, found = await world.ask(served, Verb.ROLE, programs.DescribeRole("web1"))
    assert code == ""
    assert (found["server"], found["site"], found["node"]) == ("n1", "north", "web1@n1")
    assert found["state"]["health"] == "healthy"
    assert found["restarts"] == {"crash": 2}
    assert [one["signal"] for one in found["exits"]] == ["SIGSEGV", ""]
    tree.answers = {"status": ("", STATUS)}  # a server of a release that knows no exits
    code, found = await world.ask(served, Verb.ROLE, programs.DescribeRole("web1"))
    assert (code, found["state"]["health"], found["exits"]) == ("", "healthy", [])
    tree.leave(next(one for one in tree.links if one != mic_world.FIRST))
    code, found = await world.ask(served, Verb.ROLE, programs.DescribeRole("web1"))
    assert (code, found["state"], found["reason"]) == (
        "",
        None,
        "n1 is offline or did not respond (unreachable)",
    )


async def test_a_described_role_has_the_condition_of_its_row_in_the_list():
    world, served, tree = await placed()
    for presence in ("online", "offline"):
        _, found = await world.ask(served, Verb.ROLE, programs.DescribeRole("web1"))
        _, listed = await world.ask(served, Verb.ROLES, views.Roles(server="n1"))
        row = next(one for one in listed["roles"] if one["role"] == "web1")
        assert [found[name] for name in ("health", "progress", "presence")] == [
            row["health"],
            row["progress"],
            presence,
        ]
        if presence == "online":
            tree.leave(next(one for one in tree.links if one != mic_world.FIRST))


async def test_a_log_request_reaches_its_server_with_all_options() -> None:
    world, served, tree = await placed()
    wanted = programs.ReadLog(role="web1", tail=5, previous=True)
    code, found = await world.ask(served, Verb.LOG, wanted)
    assert (code, found["server"], found["lines"], found["next"]) == (
        "",
        "n1",
        [{"at": 1700000000.5, "text": "started"}],
        "1.8",
    )
    sent = msgspec.json.decode(last_ask(tree, operations.LOG.name).data)
    assert (sent["role"], sent["tail"], sent["previous"], sent["wait_s"]) == ("web1", 5, True, 0.0)
    code, found = await world.ask(served, Verb.LOG, programs.ReadLog(role="moved-away", on="c1"))
    assert (code, found["server"]) == ("", "c1")


async def test_only_so_many_wait_at_their_servers_and_the_others_are_answered_at_once() -> None:
    world, served, tree = await placed()
    wanted = programs.ReadLog(role="web1", follow=True, wait_s=60.0)
    for waiting, granted in ((0, logs.WAIT_S), (logs.WAITING, 0.0)):
        served.ctx.component(logs.LogWaiterCount).waiting = waiting
        await world.ask(served, Verb.LOG, wanted)
        assert msgspec.json.decode(last_ask(tree, operations.LOG.name).data)["wait_s"] == granted
        assert served.ctx.component(logs.LogWaiterCount).waiting == waiting


@pytest.mark.parametrize(
    ("verb", "fields", "answer", "code", "words"),
    [
        (Verb.LOG, {"role": "web11"}, None, "not_found", "did you mean 'web1'?"),
        (Verb.LOG, {"role": "web1", "on": "n11"}, None, "not_found", "did you mean 'n1'?"),
        (Verb.LOG, {"role": "web1"}, "not_allowed", "refused", "n1 runs an older version"),
        (Verb.LOG, {"role": "web1"}, "unreachable", "unreachable", "n1 is offline"),
        (Verb.LOG, {"role": "web1"}, program_messages.NO_LOG, "not_found", "web1 has no log on n1"),
        (Verb.LOG, {"role": "web1"}, program_messages.NO_RUN, "not_found", "has no previous run"),
        (Verb.LOG, {"role": "web1"}, program_messages.BAD_CURSOR, "usage", "not a valid cursor"),
        (Verb.LOG, {"role": "web1"}, "strange", "protocol", "unexpected error strange"),
        (Verb.ROLE, {"role": "wbe1"}, None, "not_found", "did you mean 'web1'?"),
        (Verb.RESTART, {"role": "web11"}, None, "not_found", "did you mean 'web1'?"),
        (Verb.RESTART, {"role": "web1"}, "not_allowed", "refused", "n1 runs an older version"),
        (Verb.RESTART, {"role": "web1"}, requests.NO_NODE, "refused", "already being started on n1"),
        (Verb.RESTART, {"role": "web1"}, "lost", "unknown_outcome", "did not confirm the restart of web1"),
        (Verb.RESTART, {"role": "web1"}, "conflict", "conflict", "n1 has just restarted"),
    ],
)  # fmt: skip
async def test_a_request_that_cannot_be_served_is_reported_with_its_cause(
    verb: Verb, fields: dict[str, Any], answer: str | None, code: str, words: str
) -> None:
    world, served, tree = await placed()
    if answer is not None:
        tree.answers |= dict.fromkeys((operations.LOG.name, operations.RESTART.name), (answer, b""))
    kind = {Verb.LOG: programs.ReadLog, Verb.ROLE: programs.DescribeRole, Verb.RESTART: programs.Restart}[verb]
    got, problem = await world.ask(served, verb, msgspec.convert(fields, kind))
    assert got == code
    assert words in f"{problem['detail']} {problem['hint']}"


async def test_a_restart_is_audited_and_ordered_by_a_signature_that_counts_once() -> None:
    world, served, tree = await placed()
    n1 = next(one for one in tree.links if one != mic_world.FIRST)
    keyring = signing.Keyring(mic_world.CLUSTER, served.ctx.state.content.trust.content)
    followed = orders.OrderVerifier(n1)
    for _ in range(2):
        code, found = await world.ask(served, Verb.RESTART, programs.Restart("web1"))
        assert (code, found) == ("", {"role": "web1", "server": "n1"})
        raw = last_ask(tree, operations.RESTART.name).data
        assert followed.accept(raw, orders.KIND, orders.Order, keyring, 1).role == "web1"
        with pytest.raises(errors.ConflictError):
            followed.accept(raw, orders.KIND, orders.Order, keyring, 1)
    for server, boot in ((mic_world.FIRST, 1), (n1, 2)):
        with pytest.raises(errors.ConflictError):
            orders.OrderVerifier(server).accept(raw, orders.KIND, orders.Order, keyring, boot)
    with pytest.raises(errors.SignatureError):
        orders.OrderVerifier(n1).accept(raw[:-1] + bytes([raw[-1] ^ 1]), orders.KIND, orders.Order, keyring, 1)
    code, found = await world.ask(served, Verb.AUDIT)
    assert [one["detail"] for one in found["entries"]][:2] == ["restart of web1 on n1"] * 2


async def test_a_disabled_role_is_named_so() -> None:
    world, served, tree = await placed()
    document = builders.document()
    roles = dict(document.roles) | {
        "web1": msgspec.structs.replace(document.roles[names.RoleName("web1")], enabled=False)
    }
    code, answer = await world.apply(served, msgspec.structs.replace(document, roles=roles))
    assert code == "", answer
    code, problem = await world.ask(served, Verb.RESTART, programs.Restart("web1"))
    assert (code, problem["detail"]) == ("refused", "web1 is disabled, so it cannot be restarted")
    tree.answers[operations.LOG.name] = (program_messages.NO_LOG, b"")
    code, problem = await world.ask(served, Verb.LOG, programs.ReadLog(role="web1"))
    assert (code, problem["detail"]) == ("not_found", "web1 is disabled and has never run on n1")


async def test_following_a_deleted_log_waits_for_the_next_output() -> None:
    world, served, tree = await placed()
    tree.answers[operations.LOG.name] = (program_messages.NO_LOG, b"")
    code, page = await world.ask(served, Verb.LOG, programs.ReadLog(role="web1", follow=True, after="1.8"))
    assert (code, page["lines"], page["next"]) == ("", [], "1.8")
    assert (await world.ask(served, Verb.LOG, programs.ReadLog(role="web1")))[0] == "not_found"


@pytest.mark.parametrize(("rank", "visible"), [(accounts.Rank.VIEWER, False), (accounts.Rank.OPERATOR, True)])
async def test_program_output_needs_the_permission_to_read_logs(rank, visible) -> None:
    _, served, tree = await placed()
    crashed = msgspec.structs.replace(ROLE, detail="exited with status 1; its log ends with: fatal")
    tree.answers["status"] = (
        "",
        agent_status.encoded({"nodes": [base.NodeView("n", "running", 7, 0, (crashed,))]}),
    )
    person = msgspec.structs.replace(accounts.NOBODY, name="vic", rank=rank, domain=served.ctx.master_domain)
    caller = context.Caller("vic", "", "", "", person)
    for verb, body in ((Verb.ROLE, b'{"role": "web1"}'), (Verb.DESCRIBE, b'{"server": "n1"}')):
        response = msgspec.json.encode(await dispatch.VERBS[verb](served.ctx, caller, body))
        assert (b"fatal" in response, b"exited with status 1" in response) == (visible, True)


@pytest.mark.parametrize("status", [1, -9, None])
def test_the_output_of_a_failed_probe_is_recognised(status) -> None:
    with_output, without = (captured.Outcome(status, text).describe("probe", 0.5) for text in ("card 4111", ""))
    assert program_output.without_output(with_output, "detail") == without
