"""Clients learn the addresses of the web roles. The web roles are real, and answer from a table."""

import contextlib
import fcntl
import functools
import json

import anyio.to_thread
import pytest

from coordinator.api import openapi
from coordinator.api.http import server
from coordinator.host import metrics
from coordinator.trust import authority, certificates, tls
from tests.support import conditions, fake_mic, terminal
from tiercast import direct, errors
from tiercast.api import base
from tiercast.common import clock
from tiercast.connection import api_client, contexts, https, known_addresses, selection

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
        return contexts.read(self.place).contexts["test"]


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


async def test_the_file_keeps_the_keys_and_the_form_of_address_that_earlier_releases_read(three):
    cluster, a, b, c = three
    await responder(cluster.client())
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


async def test_a_rejected_request_learns_nothing(three):
    cluster, a, _, _ = three
    a.mic.answers[base.Verb.WHOAMI] = base.Problem("unauthenticated", "no")
    client = cluster.client()
    with pytest.raises(api_client.ProblemError):
        await responder(client)
    assert client.addresses.announced == ""


@pytest.mark.parametrize("obstacle", ["read-only", "locked", "variables", "deleted"])
async def test_a_client_that_cannot_save_the_addresses_still_uses_them(three, obstacle):
    cluster, a, b, _ = three
    before = cluster.place.read_bytes()
    client = cluster.client(**({selection.SERVER: f" {a.url} ,"} if obstacle == "variables" else {}))
    with cluster.place.open() as file:
        {
            "read-only": functools.partial(cluster.place.chmod, 0o400),
            "locked": functools.partial(fcntl.flock, file, fcntl.LOCK_EX),
            "deleted": cluster.place.unlink,
        }.get(obstacle, int)()
        await responder(client)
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


@pytest.mark.parametrize(("first", "expected"), [("old", ["new", "old"]), ("proxy", ["proxy", "new"])])
def test_a_moved_api_comes_first_only_before_the_address_of_a_web_role(first, expected):
    moved = known_addresses.with_moved(contexts.Context(f"https://{first}"), "https://new", "https://old:8443")
    assert moved.servers == tuple(f"https://{host}" for host in expected)
