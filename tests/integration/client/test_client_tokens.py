"""A running client continues with the new token in its contexts file."""

import asyncio
import contextlib

import pytest

import tiercast
from coordinator.api.direct import server as direct_server
from tests.support import conditions, direct_world
from tiercast import aio, errors
from tiercast.api import base, people
from tiercast.connection import contexts

pytestmark = pytest.mark.integration


@pytest.fixture
def system(tmp_path, monkeypatch):
    monkeypatch.setattr(direct_server, "RECHECK_S", 0.05)
    monkeypatch.setenv(contexts.VARIABLE, str(tmp_path / "contexts.yaml"))
    with direct_world.running(tmp_path) as running:
        running.old = running.new_token("shop", scopes=("kv:app/:rw",))
        write_token(running, running.old)
        yield running


def write_token(system, token):
    contexts.write_context(system.ca.with_name("contexts.yaml"), "shop", system.url, system.ca.read_bytes(), token)


def create_token(system):
    return system.request(base.Verb.TOKEN_CREATE, people.CreateToken(name="shop", scopes=("kv:app/:rw",)))["token"]


def revoke(system, token):
    system.request(base.Verb.TOKEN_REVOKE, people.RevokeToken(token.split("_")[1]))


def rotate(system):
    write_token(system, new := create_token(system))
    revoke(system, system.old)
    system.old = new


@pytest.mark.parametrize("path", ["direct", "https"])
def test_a_watch_and_a_lock_outlast_their_token(system, path):
    system.is_older = path == "https"
    client = tiercast.Client()
    with contextlib.closing(client), contextlib.closing(client.watch("app/colour")) as watch:
        next(watch)
        with client.lock("app/lock") as lock:
            for colour in ("red", "green", "blue"):
                assert client.txn([lock.condition], [tiercast.Put("app/colour", colour)]).succeeded
                assert [event.item.value for event in next(watch).events] == [colour]
                rotate(system)
        assert [item.key for item in client.get_prefix("app/")] == ["/kv/app/colour"]
        if path == "direct":
            conditions.until(lambda: client.get("app/colour") and system.old in system.direct._tokens)
        revoke(system, system.old)
        client_of_administrator = system.client(path="https")
        client_of_administrator.put("app/colour", "black")
        with pytest.raises(errors.UnauthenticatedError):
            next(watch)


def test_an_asynchronous_watch_that_is_waiting_outlasts_its_token(system):
    async def follow():
        client = aio.Client(tiercast.Client(servers=system.url))
        system.cleanups.callback(client.close)
        async with contextlib.aclosing(client.watch("app/colour")) as watch:
            await anext(watch)
            waiting = asyncio.ensure_future(anext(watch))
            await conditions.eventually(lambda: any(session.waits for session in list(system.direct.sessions)))
            rotate(system)
            await conditions.eventually(lambda: waiting.done() or system.old in system.direct._tokens)
            await client.put("app/colour", "red")
            return [event.item.value for event in (await waiting).events]

    assert asyncio.run(follow()) == ["red"]


def test_a_token_that_works_or_that_was_given_is_not_replaced(system):
    with (
        contextlib.closing(tiercast.Client()) as stored,
        contextlib.closing(tiercast.Client(token=system.old)) as given,
    ):
        write_token(system, system.new_token("guest", "viewer"))
        stored.put("app/colour", "red")
        revoke(system, system.old)
        with pytest.raises(errors.UnauthenticatedError):
            given.get("app/colour")


@pytest.mark.parametrize("fault", ["another system", "damaged"])
def test_a_file_without_a_token_for_this_system_leaves_the_rejection(system, fault):
    place = system.ca.with_name("contexts.yaml")
    with contextlib.closing(tiercast.Client()) as client:
        contexts.write_context(place, "shop", "https://elsewhere.example:8443", b"another CA", create_token(system))
        if fault == "damaged":
            place.write_text("{[")
        revoke(system, system.old)
        with pytest.raises(errors.UnauthenticatedError):
            client.get("app/colour")
