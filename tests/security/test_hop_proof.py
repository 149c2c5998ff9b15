"""Tests how every kind of parent and child treats a peer whose TLS certificate has a key that differs from the
membership record, has expired, or belongs to a revoked identity."""

from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from nodeagent.servershell import core
from tests.security import cluster
from tests.security.revocations import learn, revoking
from tiercast_core import names
from tiercast_core.propagation import mirror
from tiercast_core.propagation.child import object_verifier
from tiercast_core.propagation.parent import children, requests
from tiercast_core.propagation.protocol import events, messages, objects, permissions
from tiercast_core.trust import signing

KINDS = cluster.KINDS
ALLOWED_WHEN_EXPIRED = {"servers.renew"}
VERBS = (
    "servers.renew",
    "servers.enroll",
    "cfg.apply",
    "cfg.status",
    "people.whoami",
    "status",
    "stop",
    "nonsense",
)


@pytest.fixture(scope="module")
def made() -> cluster.Cluster:
    return cluster.Cluster()


def machine(made: cluster.Cluster, kind: str) -> cluster.Machine:
    makers: dict[str, Callable[[], cluster.Machine]] = {"mic": made.mic, "ic": made.ic, "shell": made.shell}
    return makers[kind]()


def below(parent: cluster.Machine) -> dict[names.LinkId, children.Child]:
    return parent.peers.children if isinstance(parent, core.Shell) else parent.publisher.children


# --- another key ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("parent", ["mic", "ic", "shell"])
@pytest.mark.parametrize("key", ["", cluster.key("c2"), "no digest"], ids=["none", "another", "no digest"])
def test_a_peer_whose_key_differs_from_its_membership_record_is_rejected(
    made: cluster.Cluster, parent: str, key: str
) -> None:
    served = machine(made, parent)
    hello = made.hello(KINDS.SHELL, "", "n2")
    outputs = cluster.come(served, 1, cluster.sid("n2"), hello, shown=events.PeerAuthInfo(key))
    (bye,) = cluster.sent_frames(outputs, messages.Bye)
    assert isinstance(bye, messages.Bye)
    assert "does not match its membership record" in bye.reason
    assert not below(served)


@pytest.mark.parametrize("parent", ["mic", "ic", "shell"])
def test_the_previous_key_is_valid_until_the_membership_record_drops_it(made: cluster.Cluster, parent: str) -> None:
    held = made.admissions[cluster.sid("n2")].content
    moved = msgspec.structs.replace(held, seq=90, key_digest="key-new", former=cluster.key("n2"))
    done = msgspec.structs.replace(moved, seq=91, former="")
    raws = [made.sign(objects.Kind.ADMISSION, one) for one in (moved, done)]
    for raw, keys in ((raws[0], {"key-new", cluster.key("n2")}), (raws[1], {"key-new"})):
        for key in ("key-new", cluster.key("n2"), cluster.key("c2")):
            served = machine(made, parent)
            hello = made.hello(KINDS.SHELL, "", "n2", admission=raw)
            cluster.come(served, 1, cluster.sid("n2"), hello, shown=events.PeerAuthInfo(key))
            assert bool(below(served)) == (key in keys)


def test_a_connection_closes_when_a_new_membership_record_names_another_key(made: cluster.Cluster) -> None:
    served = made.mic()
    cluster.come(served, 1, cluster.sid("n2"), made.hello(KINDS.SHELL, "", "n2"))
    assert below(served)
    held = made.admissions[cluster.sid("n2")].content
    moved = msgspec.structs.replace(held, seq=90, key_digest="key-new")
    signed = mirror.SignedAdmission(made.sign(objects.Kind.ADMISSION, moved), moved)
    outputs = served.serve(msgspec.structs.replace(served.served, content=made.content.with_object(signed)), 2.0)
    assert not below(served)
    assert [one.link for one in outputs if isinstance(one, events.Close)] == [1]


@pytest.mark.parametrize("child", ["ic", "shell"])
def test_a_parent_with_the_wrong_key_is_rejected(made: cluster.Cluster, child: str) -> None:
    one = made.ic() if child == "ic" else made.shell()
    parents = (events.Parent(names.ServerName("c1"), "10.1.0.11", 7401),)
    followed = one.subscriber.set_parents(parents, 1.0)
    found = [each.dial for each in followed if isinstance(each, events.Dial)]
    if not found:
        followed = one.subscriber.handle(events.DialFailed(1, "not there"), 1.0)
        found = [each.dial for each in followed if isinstance(each, events.Dial)]
    link = names.LinkId(9)
    one.handle(events.Opened(found[0], link, cluster.sid("c1"), events.PeerAuthInfo(cluster.key("c2"))), 1.0)
    welcome = messages.Welcome(
        1,
        cluster.CLUSTER,
        0,
        made.content.numbers,
        made.admissions[cluster.sid("c1")].raw,
        max_protocol=messages.PROTOCOL,
    )
    outputs = one.handle(events.FrameReceived(link, welcome), 1.0)
    assert one.subscriber.link is None
    (close,) = [each for each in outputs if isinstance(each, events.Close)]
    assert "does not match its membership record" in close.reason


# --- an expired certificate -------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("parent", "kind", "name", "server"), [
    ("mic", KINDS.IC, "icn1", "n1"),
    ("mic", KINDS.SHELL, "", "n2"),
    ("mic", KINDS.SHELL, "", "p1"),
    ("mic", KINDS.WS, "ws1", "c1"),
    ("ic", KINDS.SHELL, "", "n2"),
    ("ic", KINDS.SHELL, "", "p1"),
    ("shell", KINDS.SHELL, "", "c2"),
])  # fmt: skip
def test_an_expired_peer_may_only_receive_ack_and_renew(
    made: cluster.Cluster, parent: str, kind: messages.ChildKind, name: str, server: str
) -> None:
    served = machine(made, parent)
    shown = cluster.proof(server, expired=True)
    outputs = cluster.come(served, 1, cluster.sid(server), made.hello(kind, name, server), shown=shown)
    child = below(served)[names.LinkId(1)]
    assert child.admit.expired
    assert child.warning == children.EXPIRED
    offered = {
        signing.decode_envelope(raw).kind
        for offer in cluster.sent_frames(outputs, messages.Offer)
        if isinstance(offer, messages.Offer)
        for raw in offer.objects
    }
    assert ("trust" in offered) == (child.admit.scope is not permissions.Scope.NOTHING)
    publisher = served.peers if isinstance(served, core.Shell) else served.publisher
    upward = messages.Offer((made.trust.raw,), None)
    assert publisher.handle(events.FrameReceived(names.LinkId(1), upward), 2.0) == ()
    rolled = messages.Rollup(1, True, (messages.Row(cluster.sid("n2"), True, made.ack()),))
    assert publisher.handle(events.FrameReceived(names.LinkId(1), rolled), 2.0) == ()
    acked = publisher.handle(events.FrameReceived(names.LinkId(1), messages.Ack(made.ack())), 2.0)
    assert bool(acked) == (child.admit.scope in permissions.ACKS)


@pytest.mark.parametrize("verb", VERBS)
@pytest.mark.parametrize("parent", ["mic", "ic", "shell"])
def test_an_expired_peer_may_request_only_a_certificate(made: cluster.Cluster, parent: str, verb: str) -> None:
    served = machine(made, parent)
    if isinstance(served, core.Shell) or parent == "ic":
        cluster.linked_upwards(served, made)  # type: ignore[arg-type]  # MIC has no parent
    shown = cluster.proof("n2", expired=True)
    cluster.come(served, 1, cluster.sid("n2"), made.hello(KINDS.SHELL, "", "n2"), shown=shown)
    outputs = cluster.hear(served, 1, messages.Ask(1, verb, "", True, b"x"))
    refused = [one.code for one in cluster.sent_frames(outputs, messages.Answer) if isinstance(one, messages.Answer)]
    if verb in ALLOWED_WHEN_EXPIRED and parent != "shell":
        assert refused == []
        relayed = [one for one in cluster.sent_frames(outputs, messages.Ask) if isinstance(one, messages.Ask)]
        sent = [one for one in outputs if isinstance(one, requests.RequestReceived)]
        assert [one.verb for one in relayed] + [one.verb for one in sent] == [verb]
    else:
        assert refused in (["not_allowed"], [requests.UNREACHABLE], [])


def test_an_expired_certificate_is_reported_upwards_and_shown_in_status(made: cluster.Cluster) -> None:
    relay = made.ic()
    cluster.linked_upwards(relay, made)
    shown = cluster.proof("n2", expired=True)
    cluster.come(relay, 1, cluster.sid("n2"), made.hello(KINDS.SHELL, "", "n2", ack=made.ack()), shown=shown)
    rows = list(relay.table.rows.values())
    assert [row.remark for row in rows] == [children.EXPIRED]
    served = made.mic()
    cluster.come(served, 1, cluster.sid("n1"), made.hello(KINDS.IC, "icn1", "n1"))
    cluster.hear(served, 1, messages.Rollup(1, True, tuple(rows)))
    assert served.convergence.reason(cluster.sid("n2")) == children.EXPIRED


# --- revoked ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("parent", ["mic", "ic", "shell"])
def test_a_revoked_identity_is_disconnected_immediately_and_receives_nothing(
    made: cluster.Cluster, parent: str
) -> None:
    served = machine(made, parent)
    cluster.come(served, 1, cluster.sid("n2"), made.hello(KINDS.SHELL, "", "n2"))
    assert names.LinkId(1) in below(served)
    outputs = learn(served, made, revoking(made, "n2"))
    assert names.LinkId(1) not in below(served)
    assert 1 in [one.link for one in outputs if isinstance(one, events.Close)]
    reported = [one.frame for one in outputs if isinstance(one, events.Send) and 1 in one.links]
    assert [type(one) for one in reported] == [messages.Bye]
    assert cluster.hear(served, 1, messages.Newest(objects.SerialNumbers()), 6.0) == ()
    outputs = cluster.come(served, 2, cluster.sid("n2"), made.hello(KINDS.SHELL, "", "n2"), 7.0)
    assert cluster.sent_frames(outputs, messages.Offer) == []
    assert names.LinkId(2) not in below(served)


@pytest.mark.parametrize("child", ["ic", "shell"])
def test_a_child_disconnects_immediately_from_a_revoked_parent(made: cluster.Cluster, child: str) -> None:
    one = made.ic() if child == "ic" else made.shell()
    link = cluster.linked_upwards(one, made)
    outputs = learn(one, made, revoking(made, "c1"))
    assert one.subscriber.link is None
    assert link in [each.link for each in outputs if isinstance(each, events.Close)]


def test_no_peer_can_report_for_a_revoked_server(made: cluster.Cluster) -> None:
    served = made.mic()
    learn(served, made, revoking(made, "n2"))
    cluster.come(served, 1, cluster.sid("n1"), made.hello(KINDS.IC, "icn1", "n1"), 6.0)
    row = messages.Row(cluster.sid("n2"), True, made.ack(epoch=names.Epoch(9, 9)))
    cluster.hear(served, 1, messages.Rollup(1, True, (row,)), 7.0)
    facts = served.convergence.facts[cluster.sid("n2")]
    assert facts.ack is None
    assert not facts.links


# --- objects that do not verify ---------------------------------------------------------------------------------------


def test_a_failed_verification_is_reported_once_and_shown_while_its_connection_lasts(
    made: cluster.Cluster,
) -> None:
    one = made.shell()
    link = cluster.linked_upwards(one, made)
    altered = made.content.target
    assert altered is not None
    raw = altered.raw[:-1] + bytes([altered.raw[-1] ^ 1])
    notes: list[object] = []
    for _ in range(5):
        notes += [
            each for each in cluster.hear(one, link, messages.Offer((raw,), None)) if isinstance(each, events.LogEntry)
        ]
    refused = [each for each in notes if isinstance(each, events.LogEntry) and each.phrase == "rejected an object"]
    assert len(refused) == 1
    assert "object is invalid" in one.verifier.last_rejection_reason
    one.handle(events.Disconnected(link, "closed"), 3.0)
    assert one.verifier.last_rejection_reason == ""


@pytest.mark.parametrize("bad", ["foreign", "another generation's", "rolled back", "same number"])
def test_foreign_mixed_or_rolled_back_objects_are_rejected_and_the_last_good_state_stays(
    made: cluster.Cluster, bad: str
) -> None:
    one = made.shell()
    link = cluster.linked_upwards(one, made)
    before = one.content.target
    other = cluster.Cluster()
    assert before is not None
    target, record = before.content, made.content.record
    assert record is not None
    if bad == "foreign":
        assert other.content.target is not None
        raws = (record.raw, other.content.target.raw)
    else:
        changes: dict[str, dict[str, Any]] = {
            "another generation's": {"generation": 0, "seq": 99},
            "rolled back": {"seq": 99, "active": objects.RevisionPointer(0, target.active.digest)},
            "same number": {"term": 7},
        }
        changed = changes[bad]
        raws = (record.raw, made.sign(objects.Kind.TARGET, msgspec.structs.replace(target, **changed)))
    outputs = cluster.hear(one, link, messages.Offer(raws, None))
    assert not [
        each for each in outputs if isinstance(each, events.Store | events.Accepted | object_verifier.ContentStored)
    ]
    assert one.content.target is before


@pytest.mark.parametrize("child", ["ic", "shell"])
def test_a_peer_admitted_with_restricted_rights_reconnects_with_a_valid_certificate(
    made: cluster.Cluster, child: str
) -> None:
    one = made.ic() if child == "ic" else made.shell()
    link = cluster.linked_upwards(one, made)
    outputs = one.redial(3.0)
    assert [each.link for each in outputs if isinstance(each, events.Close)] == [link]
    (dial,) = [each for each in outputs if isinstance(each, events.Dial)]
    assert dial.delay_s == 0.0


@pytest.mark.parametrize("child", ["ic", "shell"])
@pytest.mark.parametrize("greeting", [False, True], ids=["during the handshake", "before the welcome"])
def test_a_connection_that_was_being_opened_during_a_renewal_is_never_used(
    made: cluster.Cluster, child: str, greeting: bool
) -> None:
    one = made.ic() if child == "ic" else made.shell()
    outputs = one.handle(events.Disconnected(cluster.linked_upwards(one, made), "the line dropped"), 2.0)
    (old,) = [each for each in outputs if isinstance(each, events.Dial)]
    link = names.LinkId(901)
    opened = events.Opened(old.dial, link, cluster.sid("c1"), cluster.proof("c1"))
    if greeting:
        one.handle(opened, 2.5)

    outputs = one.redial(3.0)
    if not greeting:
        outputs += one.handle(opened, 3.5)

    assert [each.link for each in outputs if isinstance(each, events.Close)] == [link]
    (new,) = [each for each in outputs if isinstance(each, events.Dial)]
    assert (new.dial, new.delay_s) == (old.dial + 1, 0.0)
