"""Referrals are unsigned. These tests cover which addresses they can make a child dial, how often, and which parent may
send them."""

import itertools

import anyio
import msgspec
import pytest

from coordinator.runtime.roles import mic_addresses
from tests.security import cluster
from tests.security.cluster import KINDS, sid
from tests.support import mic_world
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.propagation import mirror
from tiercast_core.propagation.child import object_verifier, subscriber
from tiercast_core.propagation.protocol import events, messages, objects

MIC = events.Parent(names.ServerName("c1"), "10.1.0.11", limits.PORT_MIC)
REFERRER = (MIC.address, limits.PORT_SHELL)
OTHER = objects.ParentAddress(names.ServerName("c2"), "10.1.0.12", limits.PORT_MIC)
MINUTE_S = 60.0


@pytest.fixture(scope="module")
def made():
    return cluster.Cluster()


def dialled(made, answer, *, kind=KINDS.SHELL, unplaced=True, peer="c1"):
    """Return the endpoints that a child dials within a minute. `answer` returns the frame that an endpoint sends, or
    None if nothing listens there."""
    content = mirror.Content(made.trust, admissions={sid("p1"): made.admissions[sid("p1")]})
    taking = object_verifier.Verifier(content, made.body_cache(), cluster.CLUSTER, lambda _body: None)
    child = subscriber.Subscriber(subscriber.Me(cluster.CLUSTER, kind, "", sid("p1")), taking, 1)
    now, found = 0.0, []
    outputs = child.set_parents((MIC,), now, unplaced=unplaced)
    while now < MINUTE_S:
        dial = next((one for one in outputs if isinstance(one, events.Dial)), None)
        now += 0.1 if dial is None else dial.delay_s / 2
        if dial is None:
            outputs = child.handle(events.Tick(), now)
            continue
        found.append((dial.parent.address, dial.parent.port))
        assert len(found) < 1000, "it dials without a pause"
        frame, link = answer(found[-1]), names.LinkId(len(found))
        if frame is None:
            outputs = child.handle(events.DialFailed(dial.dial, "refused"), now)
        else:
            child.handle(events.Opened(dial.dial, link, sid(peer), cluster.proof(peer)), now)
            outputs = child.handle(events.FrameReceived(link, frame), now)
        assert child.link is None
    return found, child


def standby(*referrals):
    return lambda place: messages.Bye("stands by", 1.0, referrals) if place[1] == MIC.port else None


def test_a_server_dials_what_a_standby_names_and_keeps_the_standby(made):
    for unplaced in (True, False):
        found, _ = dialled(made, standby(OTHER), unplaced=unplaced)
        assert {(OTHER.address, OTHER.port), (MIC.address, MIC.port)} <= set(found[-6:])


@pytest.mark.parametrize("kind", [KINDS.IC, KINDS.WS, KINDS.DC])
def test_roles_ignore_referrals_and_follow_only_their_document(made, kind):
    found, _ = dialled(made, standby(OTHER), kind=kind, unplaced=False)
    assert set(found) == {(MIC.address, MIC.port)}


def test_referrals_from_a_revoked_server_are_ignored(made):
    found, _ = dialled(made, standby(OTHER), peer="r1")
    assert set(found) == {(MIC.address, MIC.port), REFERRER}


@pytest.mark.parametrize(
    ("address", "port"),
    [
        ("/run/some.sock", 0),
        ("10.1.0.12", 0),
        ("10.1.0.12", -1),
        ("10.1.0.12", 65536),
        ("../a.example", 7401),
        ("", 7401),
    ],
)
def test_only_an_ip_address_or_host_name_with_a_port_is_dialled(made, address, port):
    found, _ = dialled(made, standby(objects.ParentAddress(OTHER.server, address, port)))
    assert set(found) == {(MIC.address, MIC.port), REFERRER}


def test_referrals_are_limited_and_not_transitive(made):
    def answer(place):
        first = 100 if place[0] == MIC.address else 200
        return standby(*(msgspec.structs.replace(OTHER, address=f"10.9.0.{first + n}") for n in range(50)))(place)

    found, _ = dialled(made, answer)
    referred = {address for address, _ in found} - {MIC.address}
    assert referred == {f"10.9.0.{100 + n}" for n in range(limits.REFERRALS)}


def test_a_stream_of_new_referrals_does_not_end_the_pause_between_dials(made):
    ports = itertools.count(8000)

    def answer(place):
        return standby(msgspec.structs.replace(OTHER, port=next(ports)))(place)

    found, _ = dialled(made, answer)
    assert len(found) <= 2 * MINUTE_S / limits.BACKOFF_MIN_S + 2


def test_only_unplaced_servers_poll_the_agent_on_the_server_of_an_absent_coordinator(made):
    welcome = messages.Welcome(
        1, cluster.CLUSTER, 0, objects.SerialNumbers(), made.admissions[sid("c1")].raw, max_protocol=messages.PROTOCOL
    )
    found, _ = dialled(made, {REFERRER: welcome}.get)
    assert 2 <= found.count(REFERRER) <= MINUTE_S / limits.REFERRAL_RETRY_S + 1
    found, _ = dialled(made, {REFERRER: welcome}.get, unplaced=False)
    assert REFERRER not in found


def test_the_coordinators_rejection_remains_the_reported_reason(made):
    byes = {
        (MIC.address, MIC.port): messages.Bye("unknown server", 0.0),
        REFERRER: messages.Bye("busy", 30.0),
    }
    seen = []

    def answer(place):
        seen.append(place)
        return byes[place] if REFERRER not in seen[:-1] else None

    found, child = dialled(made, answer)
    assert REFERRER in found
    assert child.turned_away == "10.1.0.11:7401: unknown server"


def test_a_servershell_names_mic_and_its_ics_and_tells_parked_children_of_a_change(made):
    shell = made.shell()
    outputs = cluster.come(shell, 1, sid("p1"), made.hello(KINDS.SHELL, "", "p1"))
    (welcome,) = cluster.sent_frames(outputs, messages.Welcome)
    assert [(one.server, one.port) for one in welcome.referrals] == [("c1", 7401), ("n1", 7402)]
    cluster.come(shell, 2, sid("n2"), made.hello(KINDS.SHELL, "", "n2"))
    assert shell.peers.set_referrals(welcome.referrals) == ()
    (bye,) = cluster.sent_frames(shell.peers.set_referrals((OTHER,)), messages.Bye)
    assert bye.referrals == (OTHER,)
    assert list(shell.peers.children) == [2]


def test_a_standby_reads_the_store_where_its_server_does_not_know_the_active_mic():
    plain = msgspec.to_builtins(cluster.document())
    plain["structure"]["central"] |= {"c1": ["dc1", "ws1", "icc1"], "c2": ["mic1"]}

    async def act():
        mics, known = mic_world.World(), mic_addresses.MicAddresses()
        await mics.open()
        for body in (model.canonical(msgspec.convert(plain, model.Document)), b"no document"):
            known.update_from_document(body)
        await known.ensure_known("c2", mics.store)
        assert known.known() == (OTHER,)
        await known.ensure_known("c1", mics.store)
        assert [one.server for one in known.known()] == ["c1"]

    anyio.run(act)
