"""The list of members, and the port on which members with an empty volume ask the others."""

import contextlib

import anyio
import anyio.abc
import msgspec
import pytest

from coordinator.runtime.cluster import decision, exchange, member_list
from tiercast import errors
from tiercast.common import settings
from tiercast_cli.local.coordinator import empty_member

SECRET = b"s" * 32
HERE = "127.0.0.1"
QUESTION = exchange.Question("a", HERE, (HERE, "a", "b"))


@pytest.fixture
def secret_file(tmp_path):
    (tmp_path / "secret").write_bytes(SECRET + b"\r\n")
    return tmp_path / "secret"


@contextlib.asynccontextmanager
async def member(secret_file):
    questions = []

    async def respond(question):
        questions.append(question)
        return decision.Response(token="the token")

    own = member_list.MemberList(QUESTION.members, HERE, str(secret_file))
    async with await anyio.create_tcp_listener(local_host=HERE) as listener, anyio.create_task_group() as tasks:
        tasks.start_soon(exchange.serve, listener, own, respond)
        yield listener.extra(anyio.abc.SocketAttribute.local_port), questions
        tasks.cancel_scope.cancel()


@pytest.mark.anyio
async def test_only_a_listed_member_with_the_secret_and_the_same_list_is_answered(secret_file):
    async with member(secret_file) as (port, questions):
        for secret, changes in (
            (b"t" * 32, {}),
            (SECRET, {"sender": "c"}),
            (SECRET, {"sender": HERE}),
            (SECRET, {"receiver": "127.1"}),  # the name of another member leads here
            (SECRET, {"members": (HERE, "a", "c")}),
        ):
            response = await exchange.ask(secret, msgspec.structs.replace(QUESTION, **changes), port)
            assert response == decision.Response(reason=response.reason)
            assert response.reason
        assert questions == []
        assert (await exchange.ask(SECRET, QUESTION, port)).token == "the token"


@pytest.mark.anyio
async def test_a_message_is_valid_only_on_its_own_connection(secret_file):
    async with member(secret_file) as (port, questions):
        async with await anyio.connect_tcp(HERE, port) as first, await anyio.connect_tcp(HERE, port) as second:
            channels = exchange._Channel(first), exchange._Channel(second)
            for channel in channels:
                await channel.agree_on_key(SECRET, is_client=True)
            channels[1]._cipher = channels[0]._cipher
            await channels[1].send(exchange._QUESTION, QUESTION)
            with pytest.raises(anyio.EndOfStream):
                await second.receive()
        assert questions == []


def test_the_order_case_and_spacing_of_the_list_do_not_matter(secret_file):
    parsed = member_list.parse(" C3.lan,\r\nc1.lan c2.lan,", "c2.other", secret_file)
    assert (parsed.members, parsed.own, parsed.read_secret()) == (("c1.lan", "c2.lan", "c3.lan"), "c2.lan", SECRET)


@pytest.mark.parametrize("text", ["", "c1,c2", "c1,c1,c2", "c1.a,c1.b,c2", "c1,c2,10.0.0.3", "c1,c2,c3:80", "c2,c3,c4"])
def test_an_unusable_list_is_rejected(text, secret_file):
    with pytest.raises(errors.UsageError):
        member_list.parse(text, "c1", secret_file)


def test_errors_show_neither_a_short_secret_nor_a_secret_that_was_given_as_the_path(tmp_path):
    (tmp_path / "short").write_text("hunter2")
    for name in ("short", "hunter2"):
        with pytest.raises(errors.UsageError) as raised:
            member_list.parse("c1,c2,c3", "c1", tmp_path / name).read_secret()
        assert "hunter2" not in raised.value.message + raised.value.hint


def test_only_the_remains_of_an_unfinished_join_count_as_an_empty_volume(tmp_path):
    layout = settings.ServerDirectoryLayout(tmp_path)
    for name in ("joining", "identity", "lost+found"):
        (tmp_path / name).mkdir()
    empty_member._require_empty(layout)
    for name in ("joining", "identity", "ledger", "store"):
        (tmp_path / name).mkdir()
    with pytest.raises(errors.InUseError):
        empty_member._require_empty(layout)
    assert layout.identity.exists()
