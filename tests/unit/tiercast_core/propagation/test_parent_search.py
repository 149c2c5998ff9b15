"""Which parents a child tries if its own parents have no new data from the coordinator."""

from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation.child import parent_search
from tiercast_core.propagation.protocol import events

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


MICS = tuple(events.Parent(f"c{number}", f"10.0.2.{number}", 7401) for number in (1, 2, 3))


def _agent(coordinators, relays=(), *, linked_to):
    search = parent_search.Search()
    search.relays, search.coordinators = relays, coordinators
    search.set_parents((*relays, *coordinators, OTHER), 0.0)
    while search.seek(0.0, stale=False)[0].parent != linked_to:
        search.remove_attempt(search.main, 0.0)
    search.on_welcome(search.main, 0.0)
    return search


def _failing_attempts(search, now, limit):
    found = []
    while len(found) < limit and (dials := search.seek(now, stale=False)):
        found.append(dials[0].parent)
        search.remove_attempt(search.by_dial(dials[0].dial), now)
    return found


def test_an_agent_dials_the_other_coordinators_before_a_server_that_has_fallen_silent():
    relay, silent_at = events.Parent("c1", "10.0.2.1", 7402), limits.SILENT_S + 1
    for coordinators, relays, lost_at, expected in (
        (MICS, (), silent_at, [*MICS[1:], MICS[0], OTHER]),
        (MICS, (relay,), silent_at, [*MICS[1:], relay, MICS[0], OTHER]),
        (MICS, (), 1.0, [*MICS, OTHER]),  # the connection was closed
        (MICS, (IC,), silent_at, [IC, *MICS, OTHER]),
        (MICS[:1], (relay,), silent_at, [relay, MICS[0], OTHER]),
    ):
        search = _agent(coordinators, relays, linked_to=(*relays, *coordinators)[0])
        search.remove_attempt(search.main, lost_at)
        assert _failing_attempts(search, lost_at, len(expected)) == expected


def test_an_agent_that_has_just_fallen_back_to_a_peer_asks_all_coordinators_in_one_round():
    search = _agent(MICS, linked_to=OTHER)
    for number in (1, 2):
        assert _failing_attempts(search, number * limits.PREFERRED_PARENT_RETRY_S, 9) == list(MICS)
    assert _failing_attempts(search, limits.STALE_S, 9) == [MICS[0]]
