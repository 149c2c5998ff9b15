"""The site relay's permits for restarting replicas during a maintenance window."""

import pytest
from msgspec.structs import replace

from tests.support import branches
from tiercast_core import names
from tiercast_core.document import expansion
from tiercast_core.propagation import operations
from tiercast_core.propagation.parent import restart_permits
from tiercast_core.propagation.protocol import by_application, messages

EXPANDED = expansion.expand(branches.document())
Level, Outcome = messages.Level, messages.Outcome


def row(revision=4, level=Level.READY, failing="", *, linked=True):
    roles = (messages.RoleAck(failing, Level.APPLIED, Outcome.FAILED),) if failing else ()
    outcome, code = Outcome.FAILED if failing else Outcome.OK, messages.TURN_PENDING if revision == 4 else ""
    ack = messages.AckState(names.Version(1, revision), "", level, outcome, names.Epoch(1, 1), code, roles=roles)
    return messages.Row("id", linked, ack)


def is_permitted(permits, server, now, **rows):
    request = restart_permits.Request(5, "", 1, ((f"shop{server}", "shop"),))
    return not permits.decide(server, request, EXPANDED, rows.get, now)


@pytest.mark.parametrize(
    ("other", "own", "expected"),
    [
        (row(), row(), True),
        (row(5, Level.APPLIED), row(), False),
        (row(5, failing="shopa1"), row(), False),
        (row(5, failing="unrelated"), row(), True),
        (row(5, failing="shopa1"), row(failing="shopa2"), True),
        (row(linked=False), row(), True),
    ],
    ids=["ready", "starting", "failed", "another role has failed", "both have failed", "offline"],
)
def test_a_replica_may_restart_unless_that_takes_the_last_one_down(other, own, expected):
    assert is_permitted(restart_permits.RestartPermitIssuer(), "a2", 0.0, a1=other, a2=own) is expected


@pytest.mark.parametrize(
    ("first", "blocks_s"),
    [
        (row(), restart_permits.UNUSED_S),
        (row(3), restart_permits.UNUSED_S),
        (row(linked=False), restart_permits.RESTART_S),
    ],
    ids=["unused", "reverted", "disconnected"],
)
def test_a_permit_keeps_the_other_replica_from_restarting_for_a_limited_time(first, blocks_s):
    permits = restart_permits.RestartPermitIssuer()
    assert is_permitted(permits, "a1", 0.0, a1=row(), a2=row())
    assert not is_permitted(permits, "a2", blocks_s - 1, a1=first, a2=row())
    assert is_permitted(permits, "a2", blocks_s, a1=first, a2=row())


@pytest.mark.parametrize(
    ("link", "changes", "is_released"),
    [(7, {}, True), (7, {"number": 1}, False), (6, {}, False), (7, {"application": "signs"}, False)],
    ids=["latest request", "earlier request", "earlier connection", "another application"],
)
def test_a_return_releases_only_the_permit_of_its_own_request(link, changes, is_released):
    permits, rows = restart_permits.RestartPermitIssuer(), {"a1": row(), "a2": row()}
    request = restart_permits.Request(5, "digest", 1, (("shopa1", "shop"),), number=2)
    permits.record_request("a1", request, 7)
    assert permits.decide("a1", request, EXPANDED, rows.get, 0.0) == ""
    data = operations.PERMIT.encode_request(replace(request, **changes).as_return())
    returned = operations.PERMIT.decode_request(data)
    assert not returned.digest, "an older relay would grant another permit"
    permits.release_permit("a1", returned, link)
    assert is_permitted(permits, "a2", 1.0, **rows) is is_released


def test_a_server_that_went_offline_after_its_restart_no_longer_holds_its_permit():
    permits = restart_permits.RestartPermitIssuer()
    assert is_permitted(permits, "a1", 0.0, a1=row(), a2=row())
    assert is_permitted(permits, "a2", 10.0, a1=row(5, linked=False), a2=row())


def test_an_offline_replica_is_waited_for_if_the_server_asks_for_that():
    request = restart_permits.Request(5, "", 1, (("shopa2", "shop"),), awaits_offline=True)
    rows = {"a1": row(linked=False), "a2": row()}
    assert (
        restart_permits.RestartPermitIssuer().decide("a2", request, EXPANDED, rows.get, 0.0) == "shopa1 on a1 (offline)"
    )


@pytest.mark.parametrize(
    ("revision", "reason", "has_waited", "awaited"),
    [(4, "download", False, "a1"), (4, "download", True, ""), (4, "busy", False, ""), (5, "", False, "")],
)
def test_a_server_waits_for_the_earlier_turn_only_while_it_is_expected(revision, reason, has_waited, awaited):
    request = restart_permits.Request(5, "", 1, (("shopa2", "shop"),), has_waited, after=("a1",))
    first = row(revision)
    rows = {"a1": replace(first, ack=replace(first.ack, wait_reason=reason)), "a2": row()}
    assert restart_permits.RestartPermitIssuer().decide("a2", request, EXPANDED, rows.get, 0.0) == awaited


def test_a_relay_that_has_just_started_waits_for_the_other_servers_to_connect():
    permits = restart_permits.RestartPermitIssuer()
    assert not is_permitted(permits, "a2", 100.0, a2=row())
    assert is_permitted(permits, "a2", 100.0 + restart_permits.CONNECT_S, a2=row())


@pytest.mark.parametrize(
    ("revision", "reason", "has_waited", "is_denied"),
    [(3, "", False, True), (3, "", True, False), (4, "download", True, True), (5, "", False, False)],
)
def test_a_moved_replica_counts_once_its_new_server_runs_the_revision(revision, reason, has_waited, is_denied):
    request = restart_permits.Request(5, "", 1, (("shopa2", "shop"),), has_waited, rearranged=("a1",))
    target = row(revision)
    rows = {"a1": replace(target, ack=replace(target.ack, wait_reason=reason)), "a2": row()}
    assert bool(restart_permits.RestartPermitIssuer().decide("a2", request, EXPANDED, rows.get, 0.0)) is is_denied


def without_shop_on_a1():
    """Return the document before the shop was placed on a1."""
    by_server = dict(EXPANDED.by_server)
    by_server["a1"] = tuple(role for role in by_server["a1"] if role.name != "shopa1")
    return replace(EXPANDED, by_server=by_server)


@pytest.mark.parametrize(
    ("has_moved", "assigned", "is_denied"),
    [(True, 5, False), (False, 5, True), (False, 3, False)],
    ids=["moved with an earlier revision", "about to move", "in a later stage"],
)
def test_a_restart_waits_only_for_a_move_that_is_due(has_moved, assigned, is_denied):
    request = restart_permits.Request(5, "", 1, (("shopa2", "shop"),), False, rearranged=("a1",))
    running = EXPANDED if has_moved else without_shop_on_a1()
    revisions = restart_permits.SiteRevisions(lambda *_: running, lambda _server: assigned)
    rows = {"a1": row(3), "a2": row()}
    awaited = restart_permits.RestartPermitIssuer().decide("a2", request, EXPANDED, rows.get, 0.0, revisions)
    assert bool(awaited) is is_denied


@pytest.mark.parametrize(("revision", "awaited"), [(3, "shopa1 on a1"), (5, "")], ids=["later stage", "started"])
def test_an_added_replica_counts_only_once_its_server_runs_it(revision, awaited):
    def add_server(plain):
        plain["structure"]["a"]["a3"] = ["shopa3"]
        plain["servers"]["a3"] = {"interfaces": {"lan": "10.2.0.13"}}
        plain["roles"]["shopa3"] = {"like": "shop"}

    wanted = expansion.expand(branches.document(change=add_server))
    request = restart_permits.Request(5, "", 1, (("shopa2", "shop"),), rearranged=("a3",))
    revisions = restart_permits.SiteRevisions(lambda *_: EXPANDED, lambda _server: revision)
    rows = {"a1": row(5, Level.APPLIED), "a2": row(), "a3": row(revision)}
    assert restart_permits.RestartPermitIssuer().decide("a2", request, wanted, rows.get, 0.0, revisions) == awaited


def test_each_application_has_its_own_permits_and_its_own_progress():
    def decide(server, application, **rows):
        request = restart_permits.Request(5, "", 1, ((f"shop{server}", "shop"),), application=application)
        return permits.decide(server, request, EXPANDED, rows.get, 0.0)

    permits = restart_permits.RestartPermitIssuer()
    assert decide("a1", "shop", a1=row(), a2=row()) == ""
    assert decide("a2", "signs", a1=row(), a2=row()) == ""
    assert decide("a2", "shop", a1=row(), a2=row()) == "shopa1 on a1"
    parts = {"default": row(3).ack, "signs": row(5, Level.APPLIED).ack, "shop": row(5).ack}
    restarted = replace(row(), ack=by_application.combine_acks(parts))
    assert decide("a2", "shop", a1=restarted, a2=row()) == ""
