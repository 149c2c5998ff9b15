"""Clients learn the addresses of the web roles. The web roles are real, and answer from a table."""

import asyncio
import concurrent.futures
import contextlib
import functools
import json
import os
import socket
import threading

import anyio.to_thread
import msgspec
import pytest

from coordinator.api import openapi
from coordinator.api.http import redirection, server
from tests.support import conditions, fake_mic, terminal
from tiercast import aio, direct, errors
from tiercast.api import base
from tiercast.common import clock
from tiercast.connection import address_cache, api_client, contexts, failover, https, known_addresses, selection
from tiercast_core.host import metrics
from tiercast_core.trust import authority, certificates, tls

pytestmark = [pytest.mark.anyio, pytest.mark.integration]

WHOAMI = api_client.Ask(path=f"{api_client.ADMIN}/whoami", patient=False)
LOGOUT = api_client.post(f"{api_client.ADMIN}/logout", b"", "key")


class Web:
    async def start(self, ca, announce):
        key = certificates.new_key()
        certificate = authority.issue_https(ca, certificates.public_pem(key), ["127.0.0.1"], [], now())
        self.mic = fake_mic.FakeUpstream()
        app = server.application(
            self.mic, clock.SystemClock(), clock.SystemRandom(), metrics.Metrics(), servers=announce
        )
        self.redirection = redirection.Redirection(clock.SystemClock(), lambda _address: "")
        self.redirection.attach(app)
        self.runner = await server.serve(app, "127.0.0.1", 0, tls.https_context(certificate, key))
        self.url = f"https://127.0.0.1:{self.runner.addresses[0][1]}"
        return self

    def lose_coordinator(self):
        self.mic.answers = dict.fromkeys(self.mic.answers, errors.NoCoordinatorError("no coordinator"))


def now():
    return clock.SystemClock().wall()


class Cluster:
    def __init__(self, place, stack):
        self.place, self._stack = place, stack
        self.ca = authority.create_authority("cluster", now())
        self.clock = terminal.Clock()
        self.announced = []

    async def add(self, ca=None):
        web = await Web().start(ca or self.ca, lambda: ",".join(one.url for one in self.announced))
        self._stack.push_async_callback(web.runner.cleanup)
        return web

    def set_context(self, *webs):
        contexts.write_context(self.place, "test", [web.url for web in webs], self.ca.ca_pem, "token")

    def client(self, **variables):
        system = selection.select_context({contexts.VARIABLE: str(self.place), **variables})
        return https.HttpsClient(system, self.clock, self.clock.sleep, {})

    @property
    def context(self):
        return selection.select_context({contexts.VARIABLE: str(self.place)})

    @property
    def saved(self):
        return contexts.read(self.place).contexts["test"]

    @property
    def cache(self):
        return address_cache.folder_of(self.place)

    async def run(self, *words, stdin=b""):
        console = terminal.Terminal(self.place.parent)
        console.environment[contexts.VARIABLE] = str(self.place)
        with contextlib.ExitStack() as stack:
            console._connect = lambda system: stack.enter_context(contextlib.closing(https.HttpsClient(system)))
            done = await anyio.to_thread.run_sync(functools.partial(console.run, *words, stdin=stdin))
        assert done.exit == 0, done.stderr
        return done


@pytest.fixture
async def three(tmp_path, monkeypatch):
    monkeypatch.setattr(openapi, "document", dict)  # most of the time that a web role needs to start
    async with contextlib.AsyncExitStack() as stack:
        cluster = Cluster(tmp_path / "contexts.yaml", stack)
        cluster.announced = [await cluster.add() for _ in range(3)]
        cluster.set_context(cluster.announced[0])
        yield cluster, *cluster.announced


async def responder(client, ask=WHOAMI):
    with contextlib.closing(client):  # a web role that stops waits for its idle connections
        return (await anyio.to_thread.run_sync(client.call, ask)).place


async def test_a_new_client_uses_an_address_that_an_earlier_one_has_learned(three):
    cluster, a, b, c = three
    await responder(cluster.client())
    assert (cluster.context.own_servers, cluster.context.learned_servers) == ((a.url,), (b.url, c.url))
    await a.runner.cleanup()
    assert await responder(cluster.client()) == b.url


async def test_commands_that_only_read_leave_the_contexts_file_and_list_the_cached_addresses(three):
    cluster, a, b, c = three
    before = cluster.place.read_bytes(), cluster.place.stat().st_ino
    for words in (["whoami"], ["status"], ["history"], ["apply", "1", "--dry-run"]):
        await cluster.run(*words)
    assert (cluster.place.read_bytes(), cluster.place.stat().st_ino) == before
    (listed,) = (await cluster.run("context", "list", "-o", "json")).json()
    assert (listed["servers"], listed["learned"]) == ([a.url], [b.url, c.url])


@pytest.mark.parametrize("has_cache", [True, False])
@pytest.mark.parametrize("words", ["login ada --password-stdin", "apply 1 --yes"])
async def test_login_and_apply_save_the_addresses_in_the_form_that_earlier_releases_read(three, words, has_cache):
    cluster, a, b, c = three
    if not has_cache:
        cluster.cache.touch()
    await cluster.run(*words.split(), stdin=b"a long password\n")
    written = json.loads(cluster.place.read_text())["contexts"]["test"]
    assert written.keys() == {"server", "ca", "token"}
    assert [url.rstrip("/") for url in written["server"]] == [a.url, b.url, c.url]


async def test_an_own_address_stays_first_while_the_learned_ones_are_replaced(three):
    cluster, a, b, c = three
    proxy = await cluster.add()
    cluster.set_context(proxy)
    client = cluster.client()
    await responder(client)
    assert cluster.context.servers == (proxy.url, a.url, b.url, c.url)
    cluster.announced = [c]
    assert await responder(client) == proxy.url
    assert cluster.context.servers == (proxy.url, c.url)


async def test_the_only_address_of_a_system_is_not_learned(three):
    cluster, _, b, _ = three
    cluster.announced, before = [b], cluster.place.read_bytes()
    await responder(cluster.client())
    assert cluster.place.read_bytes() == before


async def test_a_web_role_without_a_coordinator_is_tried_last_until_it_is_due_again(three):
    cluster, a, b, _ = three
    client = cluster.client()
    await responder(client)
    a.lose_coordinator()
    assert [await responder(client, LOGOUT) for _ in range(3)] == [b.url] * 3
    assert len(a.mic.calls) == 2
    a.mic.answers = dict(fake_mic.GOOD)
    cluster.clock.now += known_addresses.RETURN_S + 1
    assert await responder(client) == a.url


async def test_a_stream_leaves_a_web_role_without_a_coordinator(three):
    cluster, a, b, _ = three
    cluster.set_context(a, b)
    a.lose_coordinator()
    b.mic.answers[base.Verb.EVENTS] = base.Problem("unauthenticated", "no")
    with pytest.raises(api_client.ProblemError) as raised:
        await anyio.to_thread.run_sync(list, cluster.client().follow(api_client.Ask(path=f"{api_client.CFG}/events")))
    assert raised.value.problem.code == "unauthenticated"


async def test_a_client_that_only_uses_its_direct_connection_keeps_the_addresses_current(three, monkeypatch):
    cluster, _, b, c = three
    monkeypatch.setattr(direct, "REFRESH_S", 0.0)
    channel = direct.Channel(cluster.context, cluster.client())
    await anyio.to_thread.run_sync(channel._discover)
    cluster.announced = [c, b]
    channel.refresh_if_due()
    await conditions.eventually(lambda: cluster.context.learned_servers == (c.url, b.url), "the addresses are saved")


async def test_a_change_that_may_have_been_made_is_not_sent_to_another_address(three):
    cluster, a, b, c = three
    client = cluster.client()
    await responder(client)
    a.mic.answers[base.Verb.LOGOUT] = ("lost", b"")
    with pytest.raises(api_client.ProblemError) as raised:
        await responder(client, LOGOUT)
    assert raised.value.problem.code == "unknown_outcome"
    assert b.mic.calls == c.mic.calls == []


async def test_a_learned_address_with_another_ca_gets_no_token_and_is_passed_over(three):
    cluster, a, b, _ = three
    outsider = await cluster.add(authority.create_authority("other", now()))
    cluster.announced = [a, outsider, b]
    await responder(cluster.client())
    await a.runner.cleanup()
    assert await responder(cluster.client()) == b.url
    assert outsider.mic.calls == []


async def test_all_clients_of_a_process_turn_to_the_address_to_which_the_api_moves(three):
    cluster, a, b, _ = three
    cluster.announced, idle = [a], cluster.client()
    a.redirection.successor = b.url
    assert await responder(cluster.client()) == a.url
    assert [await responder(client) for client in (idle, cluster.client())] == [b.url, b.url]


async def test_a_successor_with_another_ca_gets_no_token_and_is_not_reported_as_the_new_address(three):
    cluster, a, b, _ = three
    outsider = await cluster.add(authority.create_authority("other", now()))
    a.redirection.successor = outsider.url
    with contextlib.closing(cluster.client()) as client:
        answers = [await anyio.to_thread.run_sync(client.call, WHOAMI) for _ in range(2)]
    assert [(answer.place, answer.moved) for answer in answers] == [(a.url, "")] * 2
    assert client.addresses.is_left_behind
    await a.runner.cleanup()
    assert await responder(client) == b.url
    assert outsider.mic.calls == []


async def test_a_rejected_request_learns_nothing(three):
    cluster, a, _, _ = three
    a.mic.answers[base.Verb.WHOAMI] = base.Problem("unauthenticated", "no")
    client = cluster.client()
    with pytest.raises(api_client.ProblemError):
        await responder(client)
    assert client.addresses.announced == ""


@pytest.mark.parametrize("obstacle", ["file in the way", "link", "another user", "variables", "deleted"])
async def test_a_client_that_cannot_save_the_addresses_still_uses_them(three, obstacle, monkeypatch):
    cluster, a, b, _ = three
    before = cluster.place.read_bytes()
    client = cluster.client(**({selection.SERVER: f" {a.url} ,"} if obstacle == "variables" else {}))
    {
        "file in the way": cluster.cache.touch,
        "link": functools.partial(cluster.cache.symlink_to, cluster.place.parent),
        "another user": functools.partial(monkeypatch.setattr, os, "geteuid", lambda: os.getuid() + 1),
        "deleted": cluster.place.unlink,
    }.get(obstacle, int)()
    await responder(client)
    assert not list(cluster.place.parent.rglob("*.json"))
    assert not cluster.place.exists() if obstacle == "deleted" else cluster.place.read_bytes() == before
    await a.runner.cleanup()
    assert await responder(client) == b.url


async def test_saving_keeps_a_new_token_and_leaves_a_context_that_was_pointed_elsewhere(three):
    cluster, a, b, c = three
    client = cluster.client()
    contexts.write_context(cluster.place, "test", [a.url], cluster.ca.ca_pem, "newer")
    await responder(client)
    assert (cluster.context.token, len(cluster.context.servers)) == ("newer", 3)
    cluster.set_context(c)
    cluster.announced = [a, b]
    await responder(client)
    assert cluster.context.servers == (c.url,)


async def test_an_idle_client_finds_the_addresses_that_another_one_has_saved(three):
    cluster, a, b, _ = three
    idle = cluster.client()
    await responder(cluster.client())
    await a.runner.cleanup()
    with pytest.raises(errors.UnreachableError):
        await responder(idle)
    assert await responder(idle) == b.url


async def test_apply_leaves_a_read_only_file_and_the_cache_still_works(three):
    cluster, a, b, c = three
    cluster.place.chmod(0o400)
    await cluster.run("apply", "1", "--yes")
    assert (cluster.saved.servers, cluster.context.servers) == ((a.url,), (a.url, b.url, c.url))


async def test_the_newer_of_the_file_and_the_cache_decides(three):
    cluster, a, b, c = three
    contexts.write_context(cluster.place, "test", [a.url, f"{b.url}//"], cluster.ca.ca_pem, "token")
    cluster.announced = [a, c]
    await responder(cluster.client())
    assert (cluster.saved.learned_servers, cluster.context.learned_servers) == ((b.url,), (c.url,))
    contexts.write_context(cluster.place, "test", [a.url, "https://newer//"], cluster.ca.ca_pem, "token")
    assert cluster.context.learned_servers == ("https://newer",)


@pytest.mark.parametrize("difference", ["CA", "address", "name"])
async def test_the_cache_of_another_system_is_not_used(three, difference):
    cluster, a, _, _ = three
    await responder(cluster.client())
    (entry,) = cluster.cache.glob("*.json")
    ca = authority.create_authority("other", now()) if difference == "CA" else cluster.ca
    name, url = "other" if difference == "name" else "test", "https://other" if difference == "address" else a.url
    contexts.write_context(cluster.place, name, url, ca.ca_pem, "token")
    entry.rename(address_cache._entry_path(cluster.place, name))
    assert cluster.context.servers == (url,)
    assert known_addresses.save_in_context(cluster.context, "") == ""
    assert contexts.read(cluster.place).contexts[name].server == url


async def test_a_command_does_not_save_its_addresses_in_a_context_that_was_pointed_elsewhere(three):
    cluster, a, b, c = three
    connected = cluster.context
    cluster.set_context(c)
    known_addresses.save_in_context(connected, f"{a.url},{b.url}")
    assert cluster.saved.servers == (c.url,)


async def test_a_damaged_cache_is_ignored_and_replaced(three):
    cluster, a, b, c = three
    await responder(cluster.client())
    (entry,) = cluster.cache.glob("*.json")
    whole = entry.read_bytes()
    for damaged in (b"", whole[:-9], b"\xff\0" * 9, b'{"x":' + b"[" * 99_999, whole.replace(b.url.encode(), b"a://")):
        entry.write_bytes(damaged)
        assert cluster.context.servers == (a.url,)
        await responder(cluster.client())
        assert cluster.context.servers == (a.url, b.url, c.url)


def test_concurrent_writers_always_leave_a_whole_entry(tmp_path):
    place, stored = tmp_path / "contexts.yaml", contexts.Context("https://a")
    place.touch()
    lists = [("https://b",) * count for count in range(1, 9)]

    def write_and_read(learned):
        address_cache.write(place, "test", stored, learned)
        return address_cache.read(place, "test", stored)

    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        assert set(pool.map(write_and_read, lists * 20)) <= set(lists)
    assert {file.suffix or file.name for file in address_cache.folder_of(place).iterdir()} == {".json", ".gitignore"}


async def test_a_new_ca_keeps_the_cached_addresses_and_new_own_addresses_drop_them(three):
    cluster, a, b, c = three
    await responder(cluster.client())
    await cluster.run("context", "servers", a.url)
    assert cluster.context.servers == (a.url,)
    await responder(cluster.client())
    await a.runner.cleanup()
    both = cluster.place.with_name("ca.pem")
    both.write_bytes(cluster.ca.ca_pem + authority.create_authority("next", now()).ca_pem)
    await cluster.run("context", "ca", str(both))
    assert cluster.context.servers == (a.url, b.url, c.url)


@pytest.mark.parametrize(("first", "expected"), [("old", ["new", "old"]), ("proxy", ["proxy", "new"])])
def test_a_moved_api_comes_first_only_before_the_address_of_a_web_role(first, expected):
    moved = known_addresses.with_moved(contexts.Context(f"https://{first}"), "https://new", "https://old:8443")
    assert moved.servers == tuple(f"https://{host}" for host in expected)


class Line:
    """Forwards connections to a web role, and can freeze like its process."""

    async def start(self, cluster, web):
        self.is_frozen, self._port, self._writers = False, int(web.url.rpartition(":")[2]), []
        listener = await asyncio.start_server(self._forward, "127.0.0.1", 0)
        self.url = f"https://127.0.0.1:{listener.sockets[0].getsockname()[1]}"
        cluster._stack.callback(lambda: [one.close() for one in (listener, *self._writers)])
        return self

    async def _forward(self, reader, writer):
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self._port)
        self._writers += [writer, far_writer]
        await asyncio.gather(self._copy(reader, far_writer), self._copy(far_reader, writer), return_exceptions=True)

    async def _copy(self, reader, writer):
        with contextlib.closing(writer):
            while data := await reader.read(65536):
                writer.write(b"" if self.is_frozen else data)


PUT = api_client.post(f"{api_client.ADMIN}/kv/put", b'{"key": "a", "value": "b"}', "key")


@pytest.mark.parametrize("is_connected", [False, True], ids=["new connection", "kept connection"])
@pytest.mark.parametrize("ask", [WHOAMI, PUT], ids=["read", "put"])
@pytest.mark.parametrize("is_blocking", [False, True], ids=["asyncio", "blocking"])
async def test_a_frozen_web_role_is_passed_over_without_a_timeout(three, monkeypatch, is_connected, ask, is_blocking):
    cluster, a, b, _ = three
    line, cluster.announced = await Line().start(cluster, a), []
    cluster.set_context(line, b)
    monkeypatch.setattr(https, "CONNECT_S", 600)
    ask = msgspec.structs.replace(ask, timeout_s=600)
    with contextlib.closing(cluster.client()) as client:
        if is_connected:
            monkeypatch.setattr(failover, "LATE_S", 600)
            await client.send(aio._ASYNCIO, WHOAMI)
        monkeypatch.setattr(failover, "LATE_S", 0.05)
        line.is_frozen = True
        answer = await (anyio.to_thread.run_sync(client.call, ask) if is_blocking else client.send(aio._ASYNCIO, ask))
    assert (answer.place, answer.is_repeated, len(b.mic.calls)) == (b.url, is_connected, 1)
    assert client.addresses.in_order()[0] == known_addresses.parse(b.url)


@pytest.mark.parametrize("is_blocking", [False, True], ids=["asyncio", "blocking"])
async def test_a_name_whose_lookup_is_silent_is_passed_over(three, monkeypatch, is_blocking):
    cluster, a, _, _ = three
    may_end, look_up = threading.Event(), socket.getaddrinfo

    def look_up_silently(host, *arguments, flags=0, **options):
        if host == "silent.test" and not flags:
            may_end.wait()
            raise socket.gaierror
        return look_up(host, *arguments, flags=flags, **options)

    monkeypatch.setattr(socket, "getaddrinfo", look_up_silently)
    contexts.write_context(cluster.place, "test", ["https://silent.test:8443", a.url], cluster.ca.ca_pem, "token")
    with contextlib.closing(cluster.client()) as client, contextlib.ExitStack() as stack:
        stack.callback(may_end.set)
        answer = await (anyio.to_thread.run_sync(client.call, PUT) if is_blocking else client.send(aio._ASYNCIO, PUT))
    assert (answer.place, len(a.mic.calls)) == (a.url, 1)
    assert client.addresses.in_order()[-1] == ("silent.test", 8443)


async def test_an_own_address_that_returns_is_used_while_a_learned_one_is_silent(three, monkeypatch):
    cluster, a, b, _ = three
    line = await Line().start(cluster, b)
    cluster.announced, line.is_frozen = [a, line], True
    monkeypatch.setattr(https, "CONNECT_S", 600)
    monkeypatch.setattr(failover, "LATE_S", 0.05)
    client = cluster.client()
    await responder(client)
    a.lose_coordinator()
    call = asyncio.ensure_future(responder(client, PUT))
    await conditions.eventually(lambda: len(a.mic.calls) > 2)
    a.mic.answers = dict(fake_mic.GOOD)
    assert await call == a.url


async def test_a_put_that_a_web_role_has_lost_is_repeated_once_with_its_key(three):
    cluster, a, _, _ = three
    a.mic.answers[base.Verb.KV_PUT] = ("lost", b"")
    with pytest.raises(api_client.ProblemError) as raised:
        await responder(cluster.client(), PUT)
    assert raised.value.problem.code == "unknown_outcome"
    assert [call.request_id for _, call in a.mic.calls] == ["key", "key"]
