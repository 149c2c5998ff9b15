"""Each application on a server behaves like a server of its own."""

import msgspec
import pytest

from nodeagent.servershell import own_report
from nodeagent.servershell.restarts import peer_replicas
from tests.unit.nodeagent.servershell.application_server import CLOSED, OPEN, Server, document, owed
from tiercast_core.document import model
from tiercast_core.propagation import operations
from tiercast_core.propagation.protocol import messages, restarts

SWAPPED = {"shop": 9001, "signs": 9000}


@pytest.fixture
def server():
    """A server whose shop waits for its window to start revision 2."""
    result = Server(document())
    result.receive(2, document(shop="2"), owed(2, "shop"))
    return result


def test_a_waiting_application_delays_no_other_and_is_not_started_by_it(server):
    server.receive(3, document(shop="2", signs="2"), owed(2, "shop"))
    assert server.history == {"shop": ["1"], "signs": ["1", "2"]}
    assert server.revisions == (3, 1, 3)
    assert (server.ack("signs").level, server.ack("signs").code) == (messages.Level.READY, "")
    assert (server.ack().version.revision, server.ack().code) == (1, messages.WINDOW_CLOSED)
    assert [role.params["command"] for role in server.shell.expanded.by_server["n1"]] == [
        ["shop", "1"],
        ["signs", "2"],
    ]

    server.wait(wall=OPEN)
    assert server.history == {"shop": ["1", "2"], "signs": ["1", "2"]}
    assert (server.revisions, server.ack().applications) == ((3, 3, 3), ())


def test_every_application_keeps_its_revision_through_a_reboot(server):
    server.receive(3, document(shop="2", signs="2"), owed(2, "shop"), owed(3, "signs"))
    for revision in range(4, 9):
        server.receive(revision, document(shop=str(revision), signs="2"), owed(2, "shop"), owed(3, "signs"))
    server.boot()
    server.wait()
    assert (server.revisions, server.history) == ((8, 1, 2), {"shop": ["1"], "signs": ["1"]})


@pytest.mark.parametrize("reboots", [False, True])
def test_a_release_that_waits_from_before_the_applications_keeps_waiting(reboots):
    server = Server(document(declared=()))
    server.receive(2, document(shop="2", declared=()), owed(2, ""))
    assert (server.kept.applications, server.kept.owners) == ((), {})
    server.receive(3, document(shop="2"), owed(2, ""))
    if reboots:
        server.boot()
        server.wait()
    assert (server.revisions, server.history) == ((3, 1, 3), {"shop": ["1"], "signs": ["1"]})


def test_a_role_from_before_the_applications_is_removed_in_the_window_of_its_application():
    server = Server(document(declared=()))
    server.receive(3, document(shop="2"), owed(2, ""))
    server.receive(4, document(shop=None), owed(2, ""), owed(4, "shop"))
    server.boot()
    server.wait()
    assert server.history["shop"] == ["1"]
    server.wait(wall=OPEN)
    assert server.history == {"shop": ["1", None], "signs": ["1"]}


def test_an_offline_server_that_misses_the_application_of_a_removed_role_still_waits_for_the_window():
    server = Server(document(declared=()))
    server.receive(3, document(shop=None), owed(3, "shop"))
    assert server.history["shop"] == ["1"]
    server.wait(wall=OPEN)
    assert server.history == {"shop": ["1", None], "signs": ["1"]}


def test_a_change_to_another_application_does_not_end_the_grace_period_of_a_window():
    server = Server(document())
    server.holds = {"shop"}
    server.receive(2, document(shop="2"), owed(2, "shop"))
    server.wait(wall=OPEN)
    server.wait(wall=CLOSED)
    server.holds = set()
    server.receive(3, document(shop="2", signs="2"), owed(2, "shop"))
    assert server.history == {"shop": ["1", "2"], "signs": ["1", "2"]}


def test_a_waiting_canary_keeps_its_grace_period_while_it_fetches_the_renumbered_release():
    server = Server(document())
    server.holds = {"shop"}
    server.receive(1, document(), owed(2, "shop"), staged=(2, document(shop="2")), early=["shop"])
    server.wait(wall=OPEN)
    server.wait(wall=CLOSED)
    server.holds = set()
    server.receive(1, document(), owed(3, "shop"), staged=(3, document("2", "2")), early=["shop"])
    assert server.history == {"shop": ["1", "2"], "signs": ["1"]}


def test_the_first_role_of_an_application_waits_for_its_window():
    server = Server(document(signs=None))
    server.receive(2, document(), owed(2, "signs"))
    assert server.history["signs"] == []
    server.wait(wall=OPEN)
    assert server.history == {"shop": ["1"], "signs": ["1"]}


def test_open_window_starts_every_waiting_application(server):
    server.receive(3, document(shop="2", signs="2"), owed(2, "shop"), owed(3, "signs"))
    server.ask_locally(operations.OPEN_WINDOW)
    assert server.history == {"shop": ["1", "2"], "signs": ["1", "2"]}


def test_peers_learn_the_revision_and_the_wait_of_each_application(server):
    listener = peer_replicas.Listener(None, server.ack, own_report.PeerInfoProvider(server.shell))
    report = msgspec.msgpack.decode(msgspec.msgpack.encode(listener._report()), type=peer_replicas.Report)
    states = map(report.state_for, ("", "shop", "signs", "unknown"))
    assert [(one.version.revision, one.is_waiting, one.progress.reason) for one in states] == [
        (1, True, "window"), (1, True, "window"), (2, False, ""), (2, False, "")
    ]  # fmt: skip


def test_removing_the_applications_does_not_start_a_waiting_release(server):
    server.receive(3, document(shop="2", declared=()), owed(2, ""))
    assert server.history["shop"] == ["1"]
    server.wait(wall=OPEN)
    assert server.history == {"shop": ["1", "2"], "signs": ["1"]}
    assert list(server.shell.revisions.by_name) == ["default"]
    assert (server.ack().version.revision, server.ack().level) == (3, messages.Level.READY)


def test_a_role_that_moves_into_a_waiting_application_stays_ready():
    server = Server(document(declared=["signs"]))
    server.receive(2, document(shop="2", declared=["signs"]), owed(2, "default"))
    server.receive(3, document(shop="2", declared=()), owed(2, ""))
    assert (server.ack().version.revision, server.ack().level) == (1, messages.Level.READY)
    server.wait(wall=OPEN)
    assert (server.revisions, server.history) == ((3, 3, 3), {"shop": ["1", "2"], "signs": ["1"]})


def test_a_canary_stays_on_its_candidate_while_the_release_is_renumbered():
    server = Server(document())
    server.receive(1, document(), staged=(2, document(shop="2")), early=["shop"])
    server.receive(3, document(signs="2"), staged=(4, document(shop="2", signs="2")), early=["shop"])
    assert (server.revisions, server.history) == ((3, 4, 3), {"shop": ["1", "2"], "signs": ["1", "2"]})


def test_an_offline_canary_that_misses_two_renumberings_and_an_abort_reverts_under_the_conditions_of_the_abort():
    server = Server(document())
    server.receive(1, document(), owed(2, "shop"), staged=(2, document(shop="2")), early=["shop"])
    server.wait(wall=OPEN)
    server.wait(wall=CLOSED)
    server.boot()
    # The signs have released 3 and 5, which gave the shop's release the numbers 4 and 6.
    withdrawn = [owed(number, "shop", withdrawn=True) for number in (2, 4, 6)]
    server.receive(5, document(signs="3"), *withdrawn)
    assert (server.revisions, server.history) == ((5, 2, 5), {"shop": ["1", "2"], "signs": ["1", "3"]})
    server.wait(wall=OPEN)
    assert (server.revisions, server.history["shop"]) == ((5, 5, 5), ["1", "2", "1"])


def test_a_slow_stop_holds_back_no_other_application():
    server = Server(document())
    server.slow_to_stop.add("shop")
    server.receive(2, document(shop=None, signs="2"))
    assert server.history == {"shop": ["1"], "signs": ["1", "2"]}
    assert [server.ack(name).level for name in ("shop", "signs")] == [
        messages.Level.ACCEPTED,
        messages.Level.READY,
    ]


def test_a_role_gets_a_port_only_after_its_former_user_has_stopped():
    server = Server(document())
    server.slow_to_stop.add("shop")
    server.receive(2, document(shop=None, signs="2", ports=SWAPPED))
    assert server.history["signs"] == ["1"]
    server.exit("shop")
    assert server.history["signs"] == ["1", "2"]


def test_an_application_waits_for_a_port_that_a_waiting_application_still_uses():
    server = Server(document())
    server.receive(2, document(shop="2", signs="2", ports=SWAPPED), owed(2, "shop"))
    assert server.history == {"shop": ["1"], "signs": ["1"]}
    assert restarts.wait_reason(server.ack("signs")) is restarts.Reason.CONFLICT
    assert "10.2.0.11:9000" in server.ack("signs").detail
    server.wait(wall=OPEN)
    assert server.history == {"shop": ["1", "2"], "signs": ["1", "2"]}


def test_a_removed_server_is_released_only_when_no_application_runs_a_role():
    server = Server(document())
    server.receive(2, document(shop=None, signs=None, servers=()), owed(2, "shop"))
    assert server.history == {"shop": ["1"], "signs": ["1", None]}
    assert all(server.ack(name).level < messages.Level.RELEASED for name in ("default", "shop", "signs"))
    server.wait(wall=OPEN)
    assert server.ack().level is messages.Level.RELEASED


def test_the_responses_of_the_applications_to_a_revision_share_one_ack():
    server = Server(document())
    server.acks[:-1] = []
    server.receive(2, document(signs="2"))
    assert [ack.level for ack in server.acks[1:]] == [messages.Level.ACCEPTED, messages.Level.READY]


def test_the_server_holds_only_the_documents_that_it_may_need(server):
    for revision in range(3, 8):
        server.receive(revision, document(shop="2", signs=str(revision)), owed(2, "shop"))
    expected = (document(), document(shop="2", signs="6"), document(shop="2", signs="7"))
    assert set(server.shell.verifier.bodies.digests) == set(map(model.digest, expected))
