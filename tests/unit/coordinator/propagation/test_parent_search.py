"""Which parents a child tries if its own parents have no new data from the coordinator."""

from coordinator import names
from coordinator.propagation.child import parent_search
from coordinator.propagation.protocol import events
from tiercast.common import limits

IC, MIC, OWN, OTHER, LAST = (events.Parent(name, f"10.0.0.{n}", 7400) for n, name in enumerate("imnab", 1))
HOURS_S = 3 * limits.STALE_S


def dialled(parents: tuple[events.Parent, ...], *, answers: tuple[events.Parent, ...]) -> list[events.Parent]:
    """Return the candidates that a stale child dials, starting at the first parent. Those that respond are equally
    stale."""
    search, found, now = parent_search.Search(), [], 0.0
    search.set_parents(parents, now)
    search.seek(now, stale=False)
    assert search.main is not None
    search.on_welcome(search.main, now)
    while now < HOURS_S:
        now += 1.0
        for dial in search.seek(now, stale=now > limits.STALE_S):
            attempt = search.by_dial(dial.dial)
            assert attempt is not None
            found.append(dial.parent)
            (search.on_welcome if dial.parent in answers else search.remove_attempt)(attempt, now)
    return found


def test_a_site_that_missed_a_coordinator_move_asks_other_sites_although_its_own_servers_respond() -> None:
    found = dialled((IC, MIC, OWN, OTHER, LAST), answers=(IC, OWN))
    assert {OTHER, LAST} <= set(found)


def test_every_other_parent_is_tried() -> None:
    for size in range(2, 6):
        parents = (IC, MIC, OWN, OTHER, LAST)[:size]
        assert set(dialled(parents, answers=())) == set(parents[1:])


def test_further_stale_parents_are_left_faster_than_the_first() -> None:
    """All three servers of a site have missed a move of the coordinator, and only the last of the other servers knows
    of it."""
    sites = tuple(events.Parent(names.ServerName(f"s{n}"), f"10.0.1.{n}", 7400) for n in range(8))
    search, now, found = parent_search.Search(), 0.0, list[events.Parent]()
    search.set_parents(sites, now)
    search.seek(now, stale=False)
    assert search.main is not None
    search.on_welcome(search.main, now)
    while now < 3 * limits.STALE_S:
        now += 1.0
        for dial in search.seek(now, stale=now > limits.STALE_S):
            attempt = search.by_dial(dial.dial)
            assert attempt is not None
            found.append(dial.parent)
            search.on_welcome(attempt, now)
    assert len(set(found) - {sites[0]}) >= 4


def test_streams_follow_the_parent_and_avoid_a_relay_without_a_line():
    first, second, coordinator = (events.Parent(name, name, 1) for name in ("first", "second", "coordinator"))

    def order(*choice):
        groups = parent_search.order_stream_parents((first, second), (coordinator,), *choice)
        return [[address for address, _port in group] for group in groups]

    assert order(second) == [["second", "first"], ["coordinator"]]
    assert order(coordinator) == [["first", "second"], ["coordinator"]], "a restarting relay is worth waiting for"
    assert order(second, {first}) == [["second"], ["coordinator", "first"]]
    assert order(coordinator, {first, second}) == [["coordinator"], ["first", "second"]]
