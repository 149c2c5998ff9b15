"""Events by HTTP, long waits, and reading with MIC away: over real sockets, before a MIC that a test plays."""

import contextlib
import json
from collections.abc import AsyncIterator, Callable
from typing import Any

import aiohttp
import anyio
import msgspec
import pytest

from coordinator.api.http import answer_cache, event_stream, forwarding, server
from tests.support import conditions, fake_mic
from tiercast import errors
from tiercast.api import base as api_base
from tiercast.api import routes, views
from tiercast.common import clock
from tiercast_core import names
from tiercast_core.host import metrics

pytestmark = [pytest.mark.anyio, pytest.mark.integration]

CFG = routes.CFG
EVENTS = f"{CFG}/events"
WITHIN_S = 60.0
Verb = api_base.Verb
AWAY = errors.NoCoordinatorError("no coordinator (MIC) answers now")


def bearer(token: str = "viewer") -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"}


class Mic:
    """Keeps a journal, and counts the requests that it receives."""

    may_wait = 512

    def __init__(self) -> None:
        self.term = 1
        self.events: list[views.Event] = []
        self.requests: list[tuple[str, views.Events]] = []
        self.away = False
        self.revoked: set[str] = set()
        self.restricted: set[str] = set()
        self._changed = anyio.Event()

    @property
    def last(self) -> str:
        return f"{self.term}.{len(self.events)}"

    def happens(self, *servers: str) -> None:
        for name in servers:
            number = len(self.events) + 1
            self.events.append(
                views.Event(f"{self.term}.{number}", "server", 1.0, fake_mic.ACTIVE, server=name, now="converged")
            )
        self._changed.set()
        self._changed = anyio.Event()

    def succeeded(self) -> None:
        """Another MIC, with a journal of its own."""
        self.term += 1
        self.events = []
        self.happens()

    @property
    def waiting(self) -> int:
        return sum(total.wait_s > 0 for _, total in self.requests)

    async def ask(self, verb: str, data: bytes) -> tuple[str, bytes]:
        call = msgspec.msgpack.decode(data, type=api_base.Call)
        if self.away:
            raise AWAY
        if call.token in self.revoked:
            return "unauthenticated", msgspec.json.encode(api_base.Problem("unauthenticated", "not known"))
        if verb != Verb.EVENTS:
            return "", msgspec.json.encode(fake_mic.GOOD[verb])
        request = msgspec.json.decode(call.body, type=views.Events)
        self.requests.append((call.token, request))
        term, _, number = request.after.partition(".")
        if term != str(self.term):
            view = views.EventsView(self.last, bool(request.after), (), fake_mic.STATUS, call.token in self.restricted)
            return "", msgspec.json.encode(view)
        if request.wait_s and int(number) >= len(self.events):
            with anyio.move_on_after(request.wait_s):
                await self._changed.wait()
            if self.away:
                raise AWAY
            if term != str(self.term):
                return await self.ask(verb, data)
        hidden = call.token in self.restricted
        found = tuple(
            msgspec.structs.replace(event, reason="" if hidden else "output") for event in self.events[int(number) :]
        )
        return "", msgspec.json.encode(views.EventsView(self.last, False, found, output_hidden=hidden))


@contextlib.asynccontextmanager
async def serving(
    behind: forwarding.Upstream,
    own: Callable[[], answer_cache.LocalConfig | None] = answer_cache.no_local_config,
    *,
    admin: bool = True,
) -> AsyncIterator[aiohttp.ClientSession]:
    app = server.application(behind, clock.SystemClock(), clock.SystemRandom(), metrics.Metrics(), own=own, admin=admin)
    runner = await server.serve(app, "127.0.0.1", 0, None)
    connector = aiohttp.TCPConnector(limit=0)
    try:
        url = f"http://127.0.0.1:{runner.addresses[0][1]}"
        async with aiohttp.ClientSession(url, connector=connector) as session:
            yield session
    finally:
        await runner.cleanup()


class Stream:
    """One viewer."""

    def __init__(self, response: aiohttp.ClientResponse) -> None:
        self.response = response

    async def next(self) -> tuple[str, str, Any]:
        """(id, kind, data) of the next event."""
        found: dict[str, str] = {}
        with anyio.fail_after(WITHIN_S):
            while line := (await self.response.content.readline()).decode():
                if line == "\n":
                    if "event" in found:
                        return found.get("id", ""), found["event"], json.loads(found["data"])
                    continue
                key, _, value = line.rstrip("\n").partition(": ")
                if key:
                    found[key] = value
        raise EOFError


@contextlib.asynccontextmanager
async def following(session: aiohttp.ClientSession, after: str = "", token: str = "viewer") -> AsyncIterator[Stream]:
    headers = {**bearer(token), **({"Last-Event-ID": after} if after else {})}
    async with session.get(EVENTS, headers=headers) as response:
        assert response.status == 200
        assert response.content_type == "text/event-stream"
        yield Stream(response)


async def test_a_stream_begins_with_the_state_and_goes_on_with_what_happens() -> None:
    mic = Mic()
    async with serving(mic) as session, following(session) as stream:
        number, kind, state = await stream.next()
        assert (number, kind, state["digest"]) == ("1.0", "state", fake_mic.DIGEST)
        assert stream.response.headers["X-Request-Id"]
        mic.happens("n1")
        mic.happens("n2")
        reported = [await stream.next(), await stream.next()]
    assert [(number, kind, data["server"]) for number, kind, data in reported] == [
        ("1.1", "server", "n1"),
        ("1.2", "server", "n2"),
    ]


@pytest.mark.parametrize("tokens", [("operator", "viewer"), ("viewer", "operator")])
async def test_listeners_with_different_rights_never_get_each_others_events(tokens) -> None:
    mic = Mic()
    mic.restricted.add("viewer")
    async with serving(mic) as session, contextlib.AsyncExitStack() as stack:
        streams = {}
        for token in tokens:
            streams[token] = await stack.enter_async_context(following(session, token=token))
            await streams[token].next()
        await conditions.eventually(lambda: mic.waiting)
        mic.happens("n1")
        reasons = {token: (await stream.next())[2].get("reason") for token, stream in streams.items()}
    assert reasons == {"operator": "output", "viewer": None}


async def test_the_poll_of_a_promoted_listener_does_not_reach_the_other_viewers() -> None:
    mic = Mic()
    mic.restricted |= {"promoted", "viewer"}
    async with serving(mic) as session, following(session, token="promoted") as promoted:
        await promoted.next()
        await conditions.eventually(lambda: mic.waiting)
        async with following(session) as viewer:
            await viewer.next()
            mic.restricted.remove("promoted")
            mic.happens("n1")
            assert "reason" not in (await viewer.next())[2]
        with pytest.raises(EOFError):
            await promoted.next()


async def test_a_stream_is_resumed_after_the_last_event_that_was_seen() -> None:
    mic = Mic()
    mic.happens("n1", "n2", "n3")
    async with serving(mic) as session:
        async with following(session, "1.1") as stream:
            assert [(await stream.next())[0] for _ in range(2)] == ["1.2", "1.3"]
        async with session.get(f"{EVENTS}?after=1.2", headers=bearer()) as response:
            assert (await Stream(response).next())[0] == "1.3"


async def test_a_subscriber_that_is_too_far_behind_gets_a_reset() -> None:
    mic = Mic()
    async with serving(mic) as session, following(session, "0.12345") as stream:
        assert (await stream.next())[:2] == ("1.0", "reset")


async def test_a_new_coordinator_resets_every_subscriber_with_one_request() -> None:
    mic = Mic()
    async with serving(mic) as session, contextlib.AsyncExitStack() as stack:
        viewers = [await stack.enter_async_context(following(session)) for _ in range(5)]
        for viewer in viewers:
            await viewer.next()
        await conditions.eventually(lambda: mic.waiting == 1)
        before = len(mic.requests)
        mic.succeeded()
        for viewer in viewers:
            assert (await viewer.next())[:2] == ("2.0", "reset")
        assert len(mic.requests) - before <= 2


async def test_one_ask_waits_for_all_viewers_and_another_takes_over() -> None:
    mic = Mic()
    async with serving(mic) as session, contextlib.AsyncExitStack() as rest:
        async with following(session, token="first") as first:
            await first.next()
            await conditions.eventually(lambda: mic.waiting == 1)
            viewers = [await rest.enter_async_context(following(session, token=f"t{n}")) for n in range(20)]
            for viewer in viewers:
                await viewer.next()
            assert mic.waiting == 1
        await conditions.eventually(lambda: mic.waiting == 2)
        mic.happens("n1")
        for viewer in viewers:
            assert (await viewer.next())[0] == "1.1"
        assert mic.waiting <= 4
        waited = {token for token, request in mic.requests if request.wait_s}
        assert "first" in waited
        assert len(waited) > 1


async def test_viewers_are_bounded_in_number(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_stream, "VIEWERS", 1)
    async with serving(Mic()) as session:
        async with following(session) as stream:
            await stream.next()
            async with session.get(EVENTS, headers=bearer()) as response:
                assert response.status == 429
                assert "Retry-After" in response.headers
        with anyio.fail_after(WITHIN_S):
            while True:
                async with session.get(EVENTS, headers=bearer()) as response:
                    if response.status == 200:
                        break


async def test_an_unauthenticated_client_gets_an_error_and_no_stream() -> None:
    mic = Mic()
    mic.revoked.add("stranger")
    async with serving(mic) as session, session.get(EVENTS, headers=bearer("stranger")) as response:
        assert (response.status, response.content_type) == (401, "application/problem+json")


async def test_a_stream_ends_when_its_read_permission_is_revoked(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_stream, "RECHECK_S", 0.0)
    mic = Mic()
    async with serving(mic) as session, following(session) as good, following(session, token="gone") as gone:
        await good.next()
        await gone.next()
        mic.revoked.add("gone")
        mic.happens("n1")
        await _ended(gone)
        mic.happens("n2")
        assert [(await good.next())[0] for _ in range(2)] == ["1.1", "1.2"]


async def test_a_revoked_token_sees_no_more_at_once_although_nothing_happens(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(event_stream, "KEEP_ALIVE_S", 3600.0)  # nothing else ends a wait
    mic = Mic()
    async with serving(mic) as session, following(session, token="gone") as gone, following(session) as good:
        await gone.next()
        await good.next()
        await conditions.eventually(lambda: mic.waiting)
        mic.revoked.add("gone")
        with anyio.fail_after(WITHIN_S):
            async with session.delete(f"{routes.ADMIN}/access/tokens/t1", headers=bearer()) as response:
                assert response.status == 200
            await _ended(gone)
        mic.happens("n1")
        assert (await good.next())[0] == "1.1"


async def _ended(stream: Stream) -> None:
    with contextlib.suppress(EOFError):
        while True:
            await stream.next()


async def test_a_stream_reports_a_coordinator_outage_and_continues(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(event_stream, "AGAIN_S", 0.05)
    mic = Mic()
    async with serving(mic) as session, following(session) as stream:
        await stream.next()
        mic.away = True
        mic.happens()
        assert await stream.next() == ("", "coordinator", {"state": "away"})
        mic.away = False
        assert await stream.next() == ("", "coordinator", {"state": "active"})
        mic.happens("n1")
        assert (await stream.next())[0] == "1.1"


async def test_a_silent_stream_is_kept_alive(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_stream, "KEEP_ALIVE_S", 0.05)
    monkeypatch.setattr(event_stream, "AGAIN_S", 0.01)
    async with serving(Mic()) as session, following(session) as stream:
        await stream.next()
        with anyio.fail_after(WITHIN_S):
            while await stream.response.content.readline() != b": keep-alive\n":
                pass


async def viewers(session: aiohttp.ClientSession) -> float:
    async with session.get("/metrics") as response:
        lines = (await response.text()).splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith("tiercast_http_event_viewers "))


async def test_a_viewer_that_does_not_read_is_closed_and_the_others_are_not(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(event_stream, "WRITE_S", 2.0)
    mic = Mic()
    async with serving(mic) as session, following(session) as good:
        await good.next()
        base = session._base_url
        assert base is not None
        async with await anyio.connect_tcp("127.0.0.1", base.port or 0) as deaf:
            await deaf.send(f"GET {EVENTS} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer deaf\r\n\r\n".encode())
            assert b"200 OK" in await deaf.receive(64)
            assert await viewers(session) == 2
            number = 0
            with anyio.fail_after(WITHIN_S):
                while await viewers(session) == 2:
                    mic.happens(*("n" * 4_000 for _ in range(100)))
                    while number < len(mic.events):
                        number = int((await good.next())[0].partition(".")[2])
        mic.happens("last")
        assert (await good.next())[2]["server"] == "last"


# --- the ring, by itself ----------------------------------------------------------------------------------------------


def event(number: int, term: int = 1) -> views.Event:
    return views.Event(f"{term}.{number}", "server", 1.0, names.Version(1, 1))


def test_a_ring_knows_its_own_last_events_and_nothing_else() -> None:
    ring = event_stream.EventBuffer()
    ring.reset("1.5")
    ring.add(tuple(event(n) for n in range(6, 6 + event_stream.RING + 1)))
    assert ring.events_after("1.5") is None
    whole = ring.events_after("1.6")
    assert whole is not None
    assert whole.count(b"\n\n") == event_stream.RING
    assert ring.events_after(ring.last) == b""
    assert ring.events_after("1.999999") == b""
    assert ring.events_after("2.7") is None
    assert ring.events_after("") is None


def test_a_ring_takes_no_event_twice_and_none_out_of_order() -> None:
    ring = event_stream.EventBuffer()
    ring.reset("1.5")
    ring.add((event(6), event(6), event(5), event(8), event(7), event(8)))
    reported = ring.events_after("1.5")
    assert reported is not None
    assert [line for line in reported.split(b"\n") if line.startswith(b"id")] == [
        b"id: 1.6",
        b"id: 1.7",
        b"id: 1.8",
    ]


# --- long waits -------------------------------------------------------------------------------------------------------


async def test_a_wait_longer_than_one_poll_is_polled_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("coordinator.api.requests.parameters.WAIT_S", 0.2)
    mic = fake_mic.FakeUpstream()
    later = msgspec.structs.replace(fake_mic.STATUS, index=8)
    mic.answers[Verb.STATUS] = [msgspec.structs.replace(fake_mic.STATUS, index=7)] * 3 + [later]
    path = f"{CFG}/status?index=7&wait=60s"
    async with serving(mic) as session, session.get(path, headers=bearer()) as response:
        assert (await response.json())["index"] == 8
    assert [mic.body(n)["index"] for n in range(4)] == [7, 7, 7, 7]
    assert max(mic.body(n)["wait_s"] for n in range(4)) <= 0.2


# --- with MIC away ----------------------------------------------------------------------------------------------------


class Leaving(fake_mic.FakeUpstream):
    away = False

    async def ask(self, verb: str, data: bytes) -> tuple[str, bytes]:
        if self.away:
            raise AWAY
        return await super().ask(verb, data)


def own() -> answer_cache.LocalConfig:
    return answer_cache.LocalConfig(names.Version(1, 41), names.Digest("e" * 64), b'{"schema":"tiercast/1"}', 3.0)


async def test_what_was_answered_before_is_answered_again_with_its_age() -> None:
    mic = Leaving()
    async with serving(mic) as session:
        async with session.get(f"{CFG}/status", headers=bearer()) as response:
            assert answer_cache.AS_OF not in response.headers
        mic.away = True
        async with session.get(f"{CFG}/status", headers=bearer()) as response:
            assert (response.status, await response.read()) == (200, msgspec.json.encode(fake_mic.STATUS))
            revision, _, age = response.headers[answer_cache.AS_OF].partition(", ")
            assert (revision, float(age) < 60) == ("1.42", True)


async def test_nobody_is_shown_what_only_others_were_shown() -> None:
    mic = Leaving()
    async with serving(mic, own) as session:
        async with session.get(f"{CFG}/status", headers=bearer("one")) as response:
            assert response.status == 200
        mic.away = True
        async with session.get(f"{CFG}/status", headers=bearer("two")) as response:
            assert response.status == 503
            assert int(response.headers["Retry-After"]) > 0


async def test_the_servers_own_copy_stands_in_where_mic_has_answered_such_a_question() -> None:
    mic = Leaving()
    async with serving(mic, own) as session:
        for path in ("status?site=north", "revisions/d-7f3a"):
            async with session.get(f"{CFG}/{path}", headers=bearer()) as response:
                assert response.status == 200
        async with session.get(f"{CFG}/status", headers=bearer("looks at nothing else")) as response:
            assert response.status == 200
        mic.away = True
        path = f"{CFG}/revisions/active/document"
        async with session.get(path, headers=bearer("looks at nothing else")) as response:
            assert response.status == 503
        async with session.get(f"{CFG}/status", headers=bearer()) as response:
            assert response.headers[answer_cache.AS_OF] == "1.41, 3.0"
            assert (await response.json())["coordinator"] == "away"
        async with session.get(f"{CFG}/revisions/active/document", headers=bearer()) as response:
            assert "tiercast/1" in (await response.json())["files"][0]["text"]
        async with session.get(f"{CFG}/revisions/7", headers=bearer()) as response:
            assert response.status == 503


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("POST", f"{CFG}/apply"),
        ("POST", f"{CFG}/rollback"),
        ("POST", f"{CFG}/revisions"),
        ("GET", f"{CFG}/status?index=9&wait=5s"),
        ("GET", f"{routes.MONITOR}/system/state"),
        ("GET", f"{CFG}/servers/n1"),
    ],
)
async def test_changes_long_polls_and_health_checks_are_never_served_from_the_cache(method: str, path: str) -> None:
    mic = Leaving()
    headers = {**bearer(), "Content-Type": "application/yaml"}
    body = b"schema: tiercast/1\n" if method == "POST" else None
    if path.endswith("rollback"):
        headers["Content-Type"], body = "application/json", b"{}"
    async with serving(mic, own) as session:
        async with session.request(method, path, headers=headers, data=body) as response:
            assert response.status < 300
        mic.away = True
        async with session.request(method, path, headers=headers, data=body) as response:
            assert response.status == 503
            assert int(response.headers["Retry-After"]) > 0
            assert answer_cache.AS_OF not in response.headers


def test_what_is_kept_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(answer_cache, "ANSWERS_BYTES", 1_000)
    memory = answer_cache.ResponseCache(answer_cache.no_local_config)
    for number in range(100):
        memory.put("t", Verb.SHOW, b"%d" % number, b"x" * 100, float(number))
    held = [memory.get("t", Verb.SHOW, b"%d" % number, 100.0) for number in range(100)]
    assert [one is not None for one in held] == [False] * 90 + [True] * 10
    assert memory.get("t", Verb.SHOW, b"99", 99.0 + answer_cache.AGE_S) is None


async def test_away_from_the_master_site_nothing_is_administered_unless_a_role_says_so() -> None:
    async with serving(fake_mic.FakeUpstream(), admin=False) as session:
        async with session.get(f"{CFG}/status", headers=bearer()) as response:
            assert response.status == 404
        async with session.get(f"{routes.KV}/usage", headers=bearer()) as response:
            assert response.status == 200
        async with session.get(f"{routes.MONITOR}/system/state", headers=bearer()) as response:
            assert response.status == 200
