"""The link of those who only ask: every request ends, and nothing is sent to a parent that it need not know."""

from coordinator.runtime import server_state
from coordinator.state import bootstrap
from tests.support import mic_world
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.hop import mic_client
from tiercast_core.propagation import mirror
from tiercast_core.propagation.child import subscriber
from tiercast_core.propagation.parent import requests
from tiercast_core.propagation.protocol import events, messages, objects

LINK = names.LinkId(1)
PARENT = events.Parent(mic_world.C1, "10.1.0.11", 7401)


def content() -> mirror.Content:
    made = mic_world.World().seed
    assert made is not None
    return bootstrap.verify_seed(made, mic_world.CLUSTER)


def linked(held: mirror.Content) -> tuple[mic_client.ClientMachine, list[object]]:
    me = subscriber.Me(mic_world.CLUSTER, messages.ChildKind.WS, "ws1", mic_world.FIRST)
    asker = mic_client.ClientMachine(me, held)
    outputs: list[object] = [*asker.follow((PARENT,), 0.0)]
    (dialled,) = [one for one in outputs if isinstance(one, events.Dial)]
    outputs += asker.handle(events.Opened(dialled.dial, LINK, mic_world.FIRST), 0.1)
    own = held.admissions[mic_world.FIRST].raw
    welcome = messages.Welcome(
        messages.GREETING, mic_world.CLUSTER, 5, objects.SerialNumbers(), own, max_protocol=messages.PROTOCOL
    )
    outputs += asker.handle(events.FrameReceived(LINK, welcome), 0.2)
    return asker, outputs


def test_a_link_of_asks_offers_nothing_upwards_though_its_server_has_a_configuration() -> None:
    _, outputs = linked(content())
    frames = [one.frame for one in outputs if isinstance(one, events.Send)]
    assert [type(frame) for frame in frames] == [messages.Hello]
    assert any(isinstance(one, subscriber.ParentConnected) for one in outputs)


def test_an_ask_without_a_link_ends_at_once() -> None:
    me = subscriber.Me(mic_world.CLUSTER, messages.ChildKind.WS, "ws1", mic_world.FIRST)
    asker = mic_client.ClientMachine(me, content())
    assert asker.ask(1, "cfg.status", b"", 0.0) == (requests.Answered(1, requests.UNREACHABLE, b""),)


def test_after_a_long_outage_mic_is_looked_for_without_long_waits() -> None:
    parents = tuple(events.Parent(names.ServerName(f"c{n}"), f"10.1.0.{n}", 7401) for n in (1, 2, 3))
    waits: dict[messages.ChildKind, float] = {}
    for kind in (messages.ChildKind.WS, messages.ChildKind.SHELL):
        asker = mic_client.ClientMachine(subscriber.Me(mic_world.CLUSTER, kind, "", mic_world.FIRST), content())
        outputs = asker.follow(parents, 0.0)
        for now in range(1, 60):
            (dial,) = [one for one in outputs if isinstance(one, events.Dial)]
            waits[kind] = dial.delay_s
            outputs = asker.handle(events.DialFailed(dial.dial, "refused"), float(now))
    assert waits == {
        messages.ChildKind.WS: limits.BACKOFF_PEOPLE_S,
        messages.ChildKind.SHELL: limits.BACKOFF_CLAMP_MIN_S,  # there may be a thousand at one parent
    }


def test_an_ask_ends_with_its_answer_with_its_link_or_with_its_time() -> None:
    asker, _ = linked(content())
    (sent,) = asker.ask(1, "cfg.status", b"x", 1.0)
    assert isinstance(sent, events.Send)
    assert isinstance(sent.frame, messages.Ask)
    answer = messages.Answer(sent.frame.id, "", True, b"y")
    assert asker.handle(events.FrameReceived(LINK, answer), 1.1) == (requests.Answered(1, "", b"y"),)
    asker.ask(2, "cfg.status", b"x", 2.0)
    late = asker.handle(events.Tick(), 2.0 + requests.ASK_TIMEOUT_S)
    assert requests.Answered(2, requests.TIMED_OUT, b"") in late
    asker, _ = linked(content())
    asker.ask(3, "cfg.status", b"x", 1.0)
    gone = asker.handle(events.Disconnected(LINK, "gone"), 1.1)
    assert requests.Answered(3, requests.LOST, b"") in gone


def test_concurrent_requests_to_a_coordinator_stay_within_its_limit() -> None:
    asker, _ = linked(content())
    most = limits.REQUESTS_IN_FLIGHT + limits.LONG_POLLS
    sent = [asker.ask(number, "kv.watch", b"x", 1.0) for number in range(most + 1)]
    assert all(isinstance(one, events.Send) for (one,) in sent[:most])
    assert sent[most] == (requests.Answered(most, requests.BUSY, b""),)
    (first,) = sent[0]
    assert isinstance(first, events.Send)
    assert isinstance(first.frame, messages.Ask)
    asker.handle(events.FrameReceived(LINK, messages.Answer(first.frame.id, "", True, b"")), 1.1)
    (again,) = asker.ask(most + 1, "kv.watch", b"x", 1.2)
    assert isinstance(again, events.Send)


def test_whoever_asks_is_answered_that_it_may_not() -> None:
    asker, _ = linked(content())
    (sent,) = asker.handle(events.FrameReceived(LINK, messages.Ask(9, "status", "", True, b"")), 1.0)
    assert sent == events.Send((LINK,), messages.Answer(9, "not_allowed", True, b""))


def test_a_relay_validates_a_document_before_it_accepts_it() -> None:
    assert server_state.check_readable(model.canonical(mic_world.basic())) is None
    refusal = server_state.check_readable(b"{}")
    assert refusal is not None
    assert refusal.code == "invalid_document"
