"""Which connections count as the same child of a parent, and what is recorded if two claim to be that child."""

from tests.unit.tiercast_core.propagation.greeted_parent import CLUSTER, Parent
from tiercast_core import names
from tiercast_core.propagation import mirror
from tiercast_core.propagation.child import object_verifier, parent_search, subscriber
from tiercast_core.propagation.parent import missing_objects, publisher
from tiercast_core.propagation.protocol import events, messages
from tiercast_core.propagation.transfer import encoding
from tiercast_core.trust import signing


def test_of_two_processes_of_one_worker_the_newer_one_counts() -> None:
    parent = Parent()
    parent.greet("process 100", messages.ChildKind.NODE, "hello1")
    parent.greet("process 200", messages.ChildKind.NODE, "hello1")
    assert parent.linked() == [2]


def test_two_workers_or_two_servers_count_as_separate_children() -> None:
    parent = Parent()
    parent.greet("process 100", messages.ChildKind.NODE, "hello1")
    parent.greet("process 200", messages.ChildKind.NODE, "hello2")
    parent.greet("s1", messages.ChildKind.SHELL, "")
    parent.greet("s2", messages.ChildKind.SHELL, "")
    assert parent.linked() == [1, 2, 3, 4]


def test_the_route_to_a_child_decides_how_a_body_is_encoded() -> None:
    parent = Parent()
    for number, (kind, local) in enumerate(
        [(messages.ChildKind.SHELL, True), (messages.ChildKind.SHELL, False), (messages.ChildKind.IC, True)]
    ):
        parent.greet(f"s{number}", kind, "", proof=events.PeerAuthInfo(local=local))
    children = parent.publisher.children.values()
    assert [missing_objects.is_local(child) for child in children] == [True, False, False]


def warnings(outputs: tuple[publisher.Output, ...]) -> list[str]:
    return [one.phrase for one in outputs if isinstance(one, events.LogEntry)]


def test_two_machines_with_one_identity_are_reported_at_intervals() -> None:
    parent = Parent()
    noted = [
        (now, phrase)
        for now in range(0, 130, 2)
        for phrase in warnings(parent.greet("s1", messages.ChildKind.SHELL, "", float(now)))
    ]
    assert noted == [(at, "two machines with one identity") for at in (8, 68, 128)]
    assert len(parent.linked()) == 1


def test_a_child_that_reconnects_after_a_silence_is_not_a_duplicate() -> None:
    parent = Parent()
    for now in range(0, 130, 5):
        assert warnings(parent.greet("s1", messages.ChildKind.SHELL, "", float(now))) == []


def test_many_children_that_reconnect_occasionally_are_not_duplicates() -> None:
    parent = Parent()
    for now in range(0, 130, 2):
        peer = f"s{now % 40}"
        parent.greet(peer, messages.ChildKind.SHELL, "", float(now))
        assert warnings(parent.greet(peer, messages.ChildKind.SHELL, "", float(now))) == []


# --- the child's side -----------------------------------------------------------------------------------------------


def test_a_dial_that_gets_no_response_is_followed_by_another() -> None:
    trust = mirror.SignedTrust(b"", signing.TrustBody(1, 1, (), ()))
    taking = object_verifier.Verifier(mirror.Content(trust), encoding.BodyCache(), CLUSTER, lambda _body: None)
    me = subscriber.Me(CLUSTER, messages.ChildKind.NODE, "hello1", names.ServerId(""))
    one = subscriber.Subscriber(me, taking, 1)
    (first,) = one.set_parents((events.Parent(names.ServerName("s1"), "socket", 0),), 0.0)
    assert isinstance(first, events.Dial)
    assert one.handle(events.Tick(), parent_search.DIALLING_S) == ()
    (second,) = one.handle(events.Tick(), parent_search.DIALLING_S + 1.0)
    assert isinstance(second, events.Dial)
    assert second.dial != first.dial
    late = one.handle(events.Opened(first.dial, names.LinkId(1), names.ServerId("s1")), 11.0)
    assert late == (events.Close(names.LinkId(1), "the connection is no longer needed"),)


def test_a_parent_that_closes_without_a_greeting_is_reported_as_refusing() -> None:
    trust = mirror.SignedTrust(b"", signing.TrustBody(1, 1, (), ()))
    taking = object_verifier.Verifier(mirror.Content(trust), encoding.BodyCache(), CLUSTER, lambda _body: None)
    me = subscriber.Me(CLUSTER, messages.ChildKind.SHELL, "", names.ServerId("s1"))
    one = subscriber.Subscriber(me, taking, 1)
    (first,) = one.set_parents((events.Parent(names.ServerName("c1"), "10.0.0.1", 7401),), 0.0)
    assert isinstance(first, events.Dial)
    shown = events.PeerAuthInfo("digest")
    one.handle(events.Opened(first.dial, names.LinkId(1), names.ServerId("c1"), shown), 1.0)
    one.handle(events.Disconnected(names.LinkId(1), "closed by the peer"), 1.1)
    assert one.turned_away == f"10.0.0.1:7401: {subscriber.UNGREETED}"
