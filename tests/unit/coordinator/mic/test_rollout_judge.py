"""Which servers a stage has, and how the judge lets a revision out: in order, a few at a time, and no further after a failure."""

from collections import Counter

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from coordinator import errors, names
from coordinator.mic.rollout import cohorts, judge
from coordinator.mic.state import records
from coordinator.propagation.protocol import effective, objects

NEW = names.Version(1, 43)


def members(count: int, *, away: int = 0, sites: int = 2) -> list[cohorts.Member]:
    return [
        cohorts.Member(
            names.ServerId(f"id-{number}"),
            names.ServerName(f"n{number}"),
            names.SiteName(f"s{number % sites}"),
            linked=number >= away,
        )
        for number in range(count)
    ]


def staged(stages: list[str], some: list[cohorts.Member], **rest: object) -> records.Staged:
    plain: dict[str, object] = {
        "stage_s": 10.0,
        "keep": 1,
        "state": "running",
        "author": "ann",
        "message": "",
    }
    return records.Staged(
        version=NEW,
        digest=names.Digest("d"),
        base=names.Version(1, 42),
        stages=cohorts.divided(stages, some, NEW),
        started=0.0,
        **{**plain, **rest},  # type: ignore[arg-type]
    )


def sizes(stages: list[str], some: list[cohorts.Member]) -> list[int]:
    return [len(one.servers) for one in cohorts.divided(stages, some, NEW)]


def test_numbers_count_all_that_run_it_by_then() -> None:
    assert sizes(["1", "10%", "50%", "rest"], members(40)) == [1, 3, 16, 20]
    assert sizes(["1", "site:s1", "rest"], members(10)) in ([1, 4, 5], [1, 5, 4])
    assert sizes(["server:n3", "2", "rest"], members(10)) == [1, 1, 8]


def test_numbers_that_add_nothing_in_a_small_system_are_left_out() -> None:
    found = cohorts.divided(["1", "10%", "site:s1", "5", "rest"], members(4), NEW)
    assert [one.text for one in found if ":" not in one.text] == ["1", "5", "rest"]
    assert sum(len(one.servers) for one in found) == 4


def test_a_number_counts_servers_that_can_be_reached() -> None:
    some = members(10, away=8)
    first = cohorts.divided(["1", "rest"], some, NEW)[0].servers[0]
    assert first in {"id-8", "id-9"}


def test_the_server_of_the_coordinator_is_not_among_the_first() -> None:
    some = members(3)
    some[0] = cohorts.Member(some[0].id, some[0].name, some[0].site, True, last=True)
    assert cohorts.divided(["2", "rest"], some, NEW)[1].servers == ("id-0",)


@pytest.mark.parametrize(
    ("stages", "words"),
    [
        (["site:s9", "rest"], "adds no server"),
        (["server:n99"], "adds no server"),
        (["2", "1"], "earlier stages have so many already"),
        (["rest", "1"], "`rest` is the last stage"),
        (["101%"], "more than all"),
        (["0"], "not a stage"),
        (["-1"], "not a stage"),
        (["some"], "not a stage"),
        ([""], "not a stage"),
        (["server:n3", "server:n3"], "in an earlier stage"),
        (["1"] * 40, "too many stages"),
    ],
)
def test_a_stage_that_tells_nothing_is_refused(stages: list[str], words: str) -> None:
    with pytest.raises(errors.UsageError, match=words):
        cohorts.divided(stages, members(10, away=1), NEW)


def test_a_stage_that_is_away_is_a_conflict_since_it_may_come_back() -> None:
    with pytest.raises(errors.ConflictError, match="can be reached"):
        cohorts.divided(["server:n0", "rest"], members(10, away=1), NEW)


@given(st.integers(1, 600), st.integers(1, 100), st.integers(0, 3))
def test_a_target_describes_exactly_the_servers_that_run_it(count: int, percent: int, sites: int) -> None:
    some = members(count, sites=sites + 3)
    stages = [f"{percent}%", "rest"]
    held = staged(stages, some)
    running = held.stages[0].servers
    where = {one.id: one.site for one in some}
    early = cohorts.early(held, running, where)
    assert len(early.servers) <= cohorts.NAMED
    active = objects.Pointer(42, names.Digest("old"))
    new = objects.Pointer(43, names.Digest("d"))
    target = objects.Target(1, 7, active, new, names.RolloutId("r"), 1, early)
    assert {one.id for one in some if effective.running(target, one.id, one.site) == new} == set(running)


# --- the judge --------------------------------------------------------------------------------------------------------


class Fleet:
    """Servers that take a revision within a second, and restart the kinds of roles that they have."""

    def __init__(self, some: list[cohorts.Member], kind: str = "web") -> None:
        self.some = {one.id: one for one in some}
        self.sync = {one.id: "converged" if one.linked else "pending" for one in some}
        self.kind = kind
        self.blocked = ""
        self.least = len(some)

    def look(self) -> judge.Look:
        up = sum(state == "converged" for state in self.sync.values())
        servers = {
            one: judge.Server(f"{held.name} ({held.site})", self.sync[one], "", self.sync[one] != "pending")
            for one, held in self.some.items()
        }
        return judge.Look(servers, {self.kind: up}, {self.kind: len(self.some)}, self.blocked)

    def take(self, outputs: tuple[judge.Output, ...]) -> None:
        for output in outputs:
            if isinstance(output, judge.Spread):
                self.sync |= dict.fromkeys(output.servers, "applying")
        self.least = min(self.least, sum(state == "converged" for state in self.sync.values()))

    def settle(self) -> None:
        self.sync = {one: "converged" if state == "applying" else state for one, state in self.sync.items()}


def played(held: records.Staged, fleet: Fleet, seconds: int = 200) -> list[judge.Output]:
    """What the judge does until it stops, pauses or activates."""

    made, done = judge.Judge(held, (), 0.0), []
    for now in range(seconds):
        outputs = made.handle(fleet.look(), float(now))
        fleet.take(outputs)
        done += outputs
        for output in outputs:
            if isinstance(output, judge.Enter):
                held = msgspec.structs.replace(held, stage=output.stage)
                made = judge.Judge(held, made.running, float(now))
            if isinstance(output, judge.Stop | judge.Pause | judge.Activate):
                return done
        if now % 2:
            fleet.settle()
    return done


def test_every_stage_is_watched_for_its_time_before_the_next_one_begins() -> None:
    some = members(10)
    held = staged(["1", "30%", "rest"], some, keep=0)
    outputs = played(held, Fleet(some))
    kinds = [type(output).__name__ for output in outputs]
    assert kinds == ["Spread", "Enter", "Spread", "Enter", "Activate"]
    made, fleet = judge.Judge(held, held.stages[0].servers, 0.0), Fleet(some)
    assert made.handle(fleet.look(), 0.0) == ()
    assert made.handle(fleet.look(), 9.9) == ()
    assert "watched" in made.waiting
    assert made.handle(fleet.look(), 10.0) == (judge.Enter(1),)


def test_a_break_starts_the_time_anew() -> None:
    some = members(4)
    held, fleet = staged(["1", "rest"], some), Fleet(some)
    first = held.stages[0].servers[0]
    made = judge.Judge(held, (first,), 0.0)
    made.handle(fleet.look(), 0.0)
    fleet.sync[first] = "applying"
    assert made.handle(fleet.look(), 9.0) == ()
    fleet.sync[first] = "converged"
    assert made.handle(fleet.look(), 10.0) == ()
    assert made.handle(fleet.look(), 19.9) == ()
    assert made.handle(fleet.look(), 20.0) == (judge.Enter(1),)


def test_it_stops_at_the_first_failure_and_says_which() -> None:
    some = members(4)
    held, fleet = staged(["2", "rest"], some), Fleet(some)
    first, second = held.stages[0].servers
    made = judge.Judge(held, (first, second), 0.0)
    fleet.sync[second] = "failed"
    (output,) = made.handle(fleet.look(), 1.0)
    assert isinstance(output, judge.Stop)
    assert output.reason.startswith(f"{fleet.some[second].name} (")
    fleet.sync |= {first: "converged", second: "converged", held.stages[1].servers[0]: "failed"}
    assert made.handle(fleet.look(), 2.0) == (), "a server that does not run it proves nothing against it"


def test_a_server_that_never_gets_ready_stops_it_too() -> None:
    some = members(4)
    held, fleet = staged(["1", "rest"], some), Fleet(some)
    first = held.stages[0].servers[0]
    made = judge.Judge(held, (first,), 0.0)
    fleet.sync[first] = "applying"
    assert made.handle(fleet.look(), judge.LATE_S) == ()
    assert isinstance(made.handle(fleet.look(), judge.LATE_S + 1)[0], judge.Stop)


def test_absent_servers_delay_nothing_and_a_stage_without_any_proves_nothing() -> None:
    some = members(10)
    held, fleet = staged(["site:s1", "rest"], some, keep=0), Fleet(some)
    gone = held.stages[0].servers
    fleet.sync |= dict.fromkeys(gone[1:], "pending")
    assert [type(one).__name__ for one in played(held, fleet)] == ["Spread", "Enter", "Activate"]
    fleet.sync |= dict.fromkeys(gone, "pending")
    (output,) = played(held, fleet)
    assert isinstance(output, judge.Stop)
    assert "can be reached" in output.reason


def test_a_stage_in_maintenance_waits_for_its_end() -> None:
    some = members(10)
    held, fleet = staged(["site:s1", "rest"], some, keep=0), Fleet(some)
    away = held.stages[0].servers
    made = judge.Judge(held, away, 0.0)
    fleet.sync |= dict.fromkeys(away, "pending") | {away[-1]: "maintenance"}
    assert made.handle(fleet.look(), 1.0) == ()
    assert made.waiting == f"waits for the end of the maintenance of {fleet.look().servers[away[-1]].label}"
    fleet.sync |= dict.fromkeys(away, "pending")
    assert isinstance(made.handle(fleet.look(), 2.0)[0], judge.Stop)


def test_without_the_rest_it_waits_for_a_person() -> None:
    some = members(4)
    outputs = played(staged(["1", "rest"], some, asks=True), Fleet(some))
    assert [type(one).__name__ for one in outputs] == ["Spread", "Enter", "Pause"]


def test_after_another_try_a_failure_has_time_to_mend() -> None:
    some = members(4)
    held, fleet = staged(["1", "rest"], some), Fleet(some)
    first = held.stages[0].servers[0]
    fleet.sync[first] = "failed"
    made = judge.Judge(held, (first,), 0.0, 60.0)
    assert made.handle(fleet.look(), 59.0) == ()
    assert "failed" in made.waiting
    assert isinstance(made.handle(fleet.look(), 60.0)[0], judge.Stop)


def test_while_something_forbids_changes_it_goes_no_further() -> None:
    some = members(4)
    held, fleet = staged(["1", "rest"], some), Fleet(some)
    fleet.blocked = "frozen"
    assert played(held, fleet, 100) == []


@given(st.integers(2, 30), st.integers(0, 40))
def test_so_many_roles_of_a_kind_stay_up(count: int, keep: int) -> None:
    some = members(count)
    held = staged(["1", "rest"], some, keep=keep, stage_s=0.0, restarts={one.id: ("web",) for one in some})
    fleet = Fleet(some)
    outputs = played(held, fleet, 400)
    assert isinstance(outputs[-1], judge.Activate)
    assert fleet.least >= min(keep, count - 1)
    ran = Counter(server for one in outputs if isinstance(one, judge.Spread) for server in one.servers)
    assert set(ran.values()) <= {1}


def test_what_is_down_already_does_not_count_as_up() -> None:
    some = members(4)
    held = staged(["rest"], some, keep=2, restarts={one.id: ("web",) for one in some})
    fleet = Fleet(some)
    broken = held.stages[0].servers[3]
    fleet.sync[broken] = "failed"
    (output,) = judge.Judge(held, (), 0.0).handle(fleet.look(), 0.0)
    assert isinstance(output, judge.Spread)
    assert len(output.servers) == 2
    assert broken in output.servers, "it cannot get worse by a restart"
