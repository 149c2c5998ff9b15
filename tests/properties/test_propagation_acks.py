"""Invariants of upstream traffic: a site relay's ack table and the coordinator's copy of it, the coordinator's counts,
and requests."""

import dataclasses
import itertools
import random

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation import convergence
from tiercast_core.propagation.parent import ack_table, requests
from tiercast_core.propagation.protocol import events, messages, split_acks

SERVERS = [names.ServerId(f"s{number}") for number in range(4)]
SERVER = st.sampled_from(SERVERS)
VERSIONS = [names.Version(1, number) for number in (1, 2)]
DIGESTS = {VERSIONS[0]: names.Digest("a" * 64), VERSIONS[1]: names.Digest("b" * 64)}
ACK = st.builds(
    lambda version, level, outcome, boot, seq: messages.AckState(
        version, DIGESTS[version], level, outcome, names.Epoch(boot, seq)
    ),
    st.sampled_from(VERSIONS),
    st.sampled_from(messages.Level),
    st.sampled_from((messages.Outcome.OK, messages.Outcome.OK, messages.Outcome.FAILED)),
    st.integers(1, 2),
    st.integers(1, 9),
)

# --- ack table of a site relay ------------------------------------------------------------------------------------

TABLE_STEP = st.one_of(
    st.tuples(st.just("linked"), SERVER, st.none() | ACK),
    st.tuples(st.just("unlinked"), SERVER, st.none()),
    st.tuples(st.just("acked"), SERVER, ACK),
    st.tuples(st.just("flush"), SERVER, st.none()),
    st.tuples(st.just("tell_all"), SERVER, st.none()),
)


class Copy:
    """The copy of the ack table that a parent builds from roll-ups."""

    def __init__(self) -> None:
        self.rows: dict[names.ServerId, messages.Row] = {}
        self.seq = 0

    def take(self, rollup: messages.Rollup) -> None:
        assert rollup.seq == self.seq + 1
        self.seq = rollup.seq
        if rollup.full:
            self.rows.clear()
        self.rows.update({row.server: row for row in rollup.rows})


@given(st.lists(TABLE_STEP, max_size=30))
def test_the_parents_copy_equals_the_table_once_all_rollups_are_sent(
    steps: list[tuple[str, str, object]],
) -> None:
    table, copy, now = ack_table.Table(), Copy(), 0.0
    ever: dict[str, list[messages.AckState | None]] = {}
    for word, name, ack in steps:
        server = names.ServerId(name)
        now += 0.01
        match word:
            case "linked":
                assert ack is None or isinstance(ack, messages.AckState)
                table.record_connect(server, ack, now)
            case "unlinked":
                table.record_disconnect(server, now)
            case "acked":
                assert isinstance(ack, messages.AckState)
                table.record_acks(((server, ack),), now)
            case "tell_all":
                table.schedule_full_report(now)
            case _:
                for rollup in table.flush(now, answered=True):
                    copy.take(rollup)
        if server in table.rows:
            ever.setdefault(server, []).append(table.rows[server].ack)
        for row in copy.rows.values():
            assert row.ack in ever[row.server]
    for rollup in table.flush(now + limits.ROLLUP_FLUSH_S, answered=False):
        copy.take(rollup)
    assert copy.rows == table.rows or not copy.seq
    assert table.flush(now + 1.0, answered=True) == ()


@given(st.lists(st.tuples(SERVER, ACK), max_size=20))
def test_the_table_keeps_the_newest_ack_in_any_order(
    reports: list[tuple[names.ServerId, messages.AckState]],
) -> None:
    table = ack_table.Table()
    for server, ack in reports:
        table.record_acks(((server, ack),), 0.0)
    for server, row in table.rows.items():
        assert row.ack is not None
        assert row.ack.epoch == max(ack.epoch for one, ack in reports if one == server)


@given(ACK, ACK, st.booleans(), st.sampled_from((0, limits.ROLLUP_MANY - 1, limits.ROLLUP_MANY)))
def test_only_progress_waits_for_the_acks_of_many_others(
    before: messages.AckState, after: messages.AckState, gone: bool, awaited: int
) -> None:
    """A problem is reported within `ROLLUP_FLUSH_S`, whichever other acks are already waiting."""
    one, other = SERVERS[:2]
    table, ready = ack_table.Table(), messages.Level.READY
    table.record_connect(one, before, 0.0)
    table.flush(1.0, answered=True)
    calm = messages.AckState(after.version, after.digest, ready, messages.Outcome.OK, names.Epoch(1, 1))
    table.record_acks(((other, calm),), 2.0, awaited)
    many = awaited >= limits.ROLLUP_MANY
    first = 2.0 + (limits.ROLLUP_PROGRESS_S if many else limits.ROLLUP_FLUSH_S)
    assert table.deadline == first
    table.record_acks(((one, after),), 2.01, awaited)
    if gone:
        table.record_disconnect(one, 2.01)
    back = after.version == before.version and after.level < ready and after.level <= before.level
    problem = gone or ((back or after.outcome is not messages.Outcome.OK) and after.epoch > before.epoch)
    assert table.deadline == (2.01 + limits.ROLLUP_FLUSH_S if many and problem else first)


# --- the coordinator's counts -------------------------------------------------------------------------------------

CONVERGENCE_STEP = st.one_of(
    st.tuples(st.just("row"), st.integers(1, 3), SERVER, st.booleans(), st.none() | ACK),
    st.tuples(st.just("full"), st.integers(1, 3), SERVER, st.booleans(), st.none() | ACK),
    st.tuples(st.just("down"), st.integers(1, 3), SERVER, st.booleans(), st.none()),
    st.tuples(st.just("activate"), st.integers(0, 1), SERVER, st.booleans(), st.none()),
    st.tuples(st.just("wait"), st.integers(1, 8), SERVER, st.booleans(), st.none()),
    st.tuples(st.just("excuse"), st.integers(0, 1), SERVER, st.booleans(), st.none()),
)


def targets_of(server: names.ServerId, *, leaving: bool) -> dict[names.ServerId, convergence.TargetServer]:
    """Target all servers except the last. One of them may be leaving the document."""
    return {
        one: convergence.TargetServer(names.ServerName(one), names.SiteName("north"), leaving and one == server)
        for one in SERVERS[:-1]
    }


def check_counts(observed: convergence.Convergence) -> None:
    summary = observed.summary
    ready = reachable = 0
    for server, targeted in observed.targets.items():
        facts = observed.facts[server]
        wanted = messages.Level.RELEASED if targeted.leaving else messages.Level.READY
        ack = facts.ack
        well = bool(
            facts.links
            and ack is not None
            and ack.epoch in facts.links.values()
            and (ack.version, ack.digest, ack.level) == (observed.version, observed.digest, wanted)
            and ack.outcome is messages.Outcome.OK
        )
        ready += well
        linked = bool(facts.links) or (facts.latched and not facts.done)
        reachable += well if server in observed.in_maintenance else linked
    assert (summary.ready, summary.reachable, summary.asked) == (ready, reachable, len(observed.targets))
    assert summary.ready <= summary.reachable <= summary.asked
    assert (summary.state is convergence.RolloutState.CONVERGED) == (0 < ready == summary.asked)


@given(st.lists(CONVERGENCE_STEP, max_size=40))
def test_incremental_counts_equal_a_full_recount(
    steps: list[tuple[str, int, str, bool, messages.AckState | None]],
) -> None:
    observed, now = convergence.Convergence(), 0.0
    observed.activate(
        names.RolloutId("ro-1"), VERSIONS[0], DIGESTS[VERSIONS[0]], targets_of(SERVERS[0], leaving=False), now
    )
    for word, number, name, flag, ack in steps:
        server, link = names.ServerId(name), names.LinkId(number)
        now += 0.1
        match word:
            case "row":
                observed.row(link, messages.Row(server, flag, ack), now)
            case "full":
                observed.record_rows(link, True, (messages.Row(server, flag, ack),), now)
            case "down":
                observed.link_down(link, now)
            case "activate":
                version = VERSIONS[number]
                targets = targets_of(server, leaving=flag)
                observed.activate(names.RolloutId(f"ro-{version}"), version, DIGESTS[version], targets, now)
            case "excuse":
                observed.set_maintenance(frozenset([server][:number]), now)
            case _:
                now += number
                observed.tick(now)
        check_counts(observed)


@given(st.lists(st.tuples(st.integers(1, 3), SERVER, ACK), max_size=12), st.randoms(use_true_random=False))
def test_rows_of_several_connections_give_the_same_state_in_any_order(
    reports: list[tuple[int, names.ServerId, messages.AckState]], rng: random.Random
) -> None:
    """Each epoch has only one ack, and the order within each connection is kept."""
    truth = {(server, ack.epoch): ack for _, server, ack in reports}
    turns = [number for number, _, _ in reports]
    rng.shuffle(turns)
    waiting = {number: [row for row in reports if row[0] == number] for number in turns}
    mixed = [waiting[number].pop(0) for number in turns]
    pictures = []
    for order in (reports, mixed):
        observed = convergence.Convergence()
        version, targets = VERSIONS[0], targets_of(SERVERS[0], leaving=False)
        observed.activate(names.RolloutId("ro"), version, DIGESTS[version], targets, 0.0)
        for number, server, ack in order:
            row = messages.Row(server, True, truth[server, ack.epoch])
            observed.row(names.LinkId(number), row, 1.0)
        pictures.append((observed.summary, {s: (f.sync, f.ack) for s, f in sorted(observed.facts.items())}))
    assert pictures[0] == pictures[1]


ACKS = st.one_of(  # mostly the acks of healthy servers
    ACK,
    ACK.map(lambda ack: msgspec.structs.replace(ack, code=messages.STALE)),
    *[ACK.map(lambda ack: msgspec.structs.replace(ack, level=messages.Level.READY, outcome=messages.Outcome.OK))] * 4,
)
ROLLUP_STEP = st.one_of(
    st.tuples(
        st.integers(1, 2),
        st.lists(st.tuples(SERVER, st.sampled_from((True,) * 5 + (False,)), ACKS), min_size=1, max_size=6),
    ),
    st.sampled_from(VERSIONS),
    st.floats(0.1, 9.0),
    SERVER,
)


def check_taken(
    observed: convergence.Convergence, link: names.LinkId, rows: list[messages.Row], now: float
) -> list[messages.Row]:
    """Apply the rows, in groups if possible, and return their order. A group accepts only newer acks."""
    order = []
    for shared, some in itertools.groupby(rows, shared_of):
        alike = list(some)
        if shared is None or len({row.server for row in alike}) < len(alike):
            observed.record_rows(link, False, alike, now)
            order += alike
            continue
        before = {name: facts.ack for name, facts in observed.facts.items()}
        own = b"".join(split_acks.split(row.ack).own for row in alike)
        others = observed.group(link, messages.Group(tuple(row.server for row in alike), shared, own), now)
        assert set(others) <= set(alike)
        for row in set(alike) - set(others):
            assert row.ack.epoch > before[row.server].epoch
            assert not observed.targets[row.server].leaving
        observed.record_rows(link, False, others, now)
        order += sorted(alike, key=others.count)
    return order


def shared_of(row):
    return split_acks.split(row.ack).shared if row.linked and split_acks.reports_no_problem(row.ack) else None


@given(st.lists(ROLLUP_STEP, max_size=20), st.booleans())
def test_a_rollup_gives_the_same_state_as_its_rows_one_by_one(steps: list[object], leaving: bool) -> None:
    together, single = convergence.Convergence(), convergence.Convergence()
    targets, now = targets_of(SERVERS[0], leaving=leaving), 0.0
    for step in [VERSIONS[0], *steps]:
        match step:
            case names.Version():
                for observed in (together, single):
                    observed.activate(names.RolloutId(f"ro-{step}"), step, DIGESTS[step], targets, now)
            case float():
                now += step
                for observed in (together, single):
                    observed.tick(now)
            case str():
                for observed in (together, single):
                    observed.set_maintenance(observed.in_maintenance ^ {names.ServerId(step)}, now)
            case (int() as link, list() as reported):
                rows = [messages.Row(*row) for row in reported]
                for row in check_taken(together, names.LinkId(link), rows, now):
                    single.row(names.LinkId(link), row, now)
        assert {name: vars_of(facts) for name, facts in together.facts.items()} == {
            name: vars_of(facts) for name, facts in single.facts.items()
        }
        assert (together.summary, together.index) == (single.summary, single.index)
        assert (together.converged_at, together.deadline) == (single.converged_at, single.deadline)


@given(st.lists(st.tuples(st.integers(1, 2), SERVER, st.booleans(), st.none() | ACKS), max_size=12), SERVER)
def test_an_activation_judges_servers_as_their_next_rows_do(
    reports: list[tuple[int, names.ServerId, bool, messages.AckState | None]], leaving: names.ServerId
) -> None:
    observed = convergence.Convergence()
    old, new = VERSIONS
    observed.activate(names.RolloutId("ro-1"), old, DIGESTS[old], targets_of(leaving, leaving=False), 1.0)
    for number, server, linked, ack in reports:
        observed.row(names.LinkId(number), messages.Row(server, linked, ack), 2.0)
    observed.set_maintenance(frozenset(SERVERS[1:2]), 2.5)
    observed.activate(names.RolloutId("ro-2"), new, DIGESTS[new], targets_of(leaving, leaving=True), 3.0)
    evaluated, summary = {name: vars_of(facts) for name, facts in observed.facts.items()}, observed.summary
    for server, facts in observed.facts.items():
        observed._evaluate(server, facts, 4.0)
    assert evaluated == {name: vars_of(facts) for name, facts in observed.facts.items()}
    assert summary == observed.summary


def vars_of(facts: convergence.Facts) -> dict[str, object]:
    return {field.name: getattr(facts, field.name) for field in dataclasses.fields(facts)}


@given(st.booleans(), st.floats(0.1, 4.9), st.floats(0.0, 4.9), st.booleans())
def test_a_server_silent_before_an_activation_is_absent_and_one_that_accepted_it_is_lost(
    relayed: bool, silence: float, later: float, took: bool
) -> None:
    """A parent notices silence after `SILENT_S`, and the activation happens within that time."""
    observed, link = convergence.Convergence(), names.LinkId(1)
    old, new = VERSIONS
    targets = {SERVERS[0]: convergence.TargetServer(names.ServerName("n1"), names.SiteName("north"))}

    def ack(version: names.Version, seq: int) -> messages.Row:
        reported = messages.AckState(
            version, DIGESTS[version], messages.Level.READY, messages.Outcome.OK, names.Epoch(1, seq)
        )
        return messages.Row(SERVERS[0], True, reported)

    observed.activate(names.RolloutId("ro-1"), old, DIGESTS[old], targets, 1.0)
    observed.row(link, ack(old, 1), 10.0)
    received = 20.0
    activated = received + silence
    observed.activate(names.RolloutId("ro-2"), new, DIGESTS[new], targets, activated)
    if took:
        level = messages.Level.ACCEPTED
        accepted = msgspec.structs.replace(ack(new, 2).ack, level=level)
        received = activated + min(later, 0.1)
        observed.row(link, messages.Row(SERVERS[0], True, accepted), received)
    noticed = received + limits.SILENT_S
    if relayed:
        observed.row(link, messages.Row(SERVERS[0], False, None), noticed)
    else:
        observed.link_down(link, noticed, received)
    assert observed.summary.state is convergence.RolloutState.RUNNING
    observed.tick(noticed + limits.SILENT_S)
    facts = observed.facts[SERVERS[0]]
    assert facts.sync is (convergence.Sync.LOST if took else convergence.Sync.PENDING)
    assert (observed.summary.state is convergence.RolloutState.FAILED) is took
    assert facts.since == (noticed if relayed else received)


@given(st.booleans(), st.floats(0.0, 1e6), st.floats(0.0, 1e6), st.floats(0.0, 1e6))
def test_offline_time_counts_from_the_last_contact_with_any_coordinator(
    linked: bool, written: float, head_office: float, gap: float
) -> None:
    """The committed state may be old, but the coordinator that wrote it saw the server connected until it stopped."""
    observed, wall = convergence.Convergence(), 1e9
    before = wall - gap
    last = before - head_office
    seen = convergence.Seen(ack=None, last=last - (0.0 if linked else written), linked=linked)
    observed.seen({SERVERS[0]: seen}, 5e6, wall, before)
    expected = gap if linked else gap + head_office + written
    assert abs((5e6 - observed.facts[SERVERS[0]].since) - expected) < 0.01


# --- requests -----------------------------------------------------------------------------------------------------

ASK_STEP = st.tuples(
    st.sampled_from(("ask", "answer", "part", "alien", "gone", "wait")),
    st.integers(1, 2),
    st.integers(0, 5),
)


class Asker:
    """A tier that sends its own requests and records their outcomes."""

    def __init__(self) -> None:
        self.machine = requests.RequestTracker()
        self.now = 0.0
        self.request_count = 0
        self.ended: list[int] = []
        self.open: list[tuple[names.LinkId, int]] = []

    def step(self, word: str, which: int, number: int) -> tuple[requests.Output, ...]:
        link = names.LinkId(which)
        there, ask_id = self.open[number % len(self.open)] if self.open else (link, number)
        match word:
            case "ask":
                self.request_count += 1
                route = None if number == 5 else link
                return self.machine.ask(
                    requests.Requester(None, self.request_count), route, "status", "s1", b"", self.now
                )
            case "answer" | "part":
                return self.machine.on_response(there, messages.Answer(ask_id, "", word == "answer", b"x"))
            case "alien":
                return self.machine.on_response(names.LinkId(9), messages.Answer(ask_id, "", True, b"x"))
            case "gone":
                return self.machine.on_disconnect(link)
            case _:
                self.now += 10.0 * number
                return self.machine.tick(self.now)

    def perform(self, outputs: tuple[requests.Output, ...]) -> None:
        for output in outputs:
            match output:
                case requests.Answered(number):
                    self.ended.append(number)
                case events.Send(links, messages.Ask(number, last=True)):
                    self.open.append((links[0], number))
                case _:
                    pass


@given(st.lists(ASK_STEP, max_size=40))
def test_every_request_gets_exactly_one_response(steps: list[tuple[str, int, int]]) -> None:
    asker = Asker()
    for step in steps:
        asker.perform(asker.step(*step))
    asker.perform(asker.machine.tick(asker.now + requests.ASK_TIMEOUT_S))
    assert sorted(asker.ended) == list(range(1, asker.request_count + 1))
    assert asker.machine.deadline is None


@given(st.binary(max_size=3 * limits.ASK_PART_BYTES), st.integers(1, 2**40))
def test_a_multipart_request_and_its_response_arrive_whole(data: bytes, number: int) -> None:
    asking, answering = requests.RequestTracker(), requests.RequestTracker()
    link = names.LinkId(1)
    arrived: list[requests.Output] = []
    for output in asking.ask(requests.Requester(None, number), link, "upload", "", data, 0.0):
        assert isinstance(output, events.Send)
        assert isinstance(output.frame, messages.Ask)
        arrived += answering.on_request(link, output.frame, most_bytes=limits.ASK_BYTES)
    (whole,) = arrived
    assert isinstance(whole, requests.RequestReceived)
    assert (whole.verb, whole.data) == ("upload", data)
    back: list[requests.Output] = []
    for output in answering.answer(link, whole.id, "", data):
        assert isinstance(output, events.Send)
        assert isinstance(output.frame, messages.Answer)
        back += asking.on_response(link, output.frame)
    assert back == [requests.Answered(number, "", data)]
