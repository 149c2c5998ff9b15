"""The decisions of `kv render --watch`: when it renders and reloads, and which keys a rendering gets."""

import math

import hypothesis
from hypothesis import strategies

from tiercast.api import kv
from tiercast_cli.keys.render import schedule, snapshot

Selection = snapshot.Selection


def simulate(change_times, failures=(), **options):
    """Return the time and the loaded content of each successful reload. The content is the number of changes."""
    plan, now, waiting, failing = schedule.Schedule(0.0, **options), 0.0, list(change_times), iter(failures)
    content, file, reloads = 0, 0, []
    while waiting or plan.due_at < math.inf:
        if waiting and waiting[0] < plan.due_at:
            now, content = max(now, waiting.pop(0)), content + 1
            plan.on_change(now)
            continue
        now = max(now, plan.due_at)
        step, fails = plan.next_step(now), next(failing, False)
        if step is schedule.Step.RELOAD:
            reloads += [] if fails else [(now, file)]
            plan.on_reloaded(now, succeeded=not fails)
        elif fails:
            plan.on_rendered(now, schedule.Outcome.FAILED)
        else:
            plan.on_rendered(now, schedule.Outcome.UNCHANGED if file == content else schedule.Outcome.REPLACED)
            file = content
    return reloads


@hypothesis.given(
    strategies.lists(strategies.floats(0, 10), min_size=1).map(sorted),
    strategies.lists(strategies.booleans()),
    strategies.sampled_from([0.0, 0.5]),
)
def test_the_program_ends_with_the_last_change_and_never_loads_a_file_twice(times, failures, settle_s):
    loaded = [content for _, content in simulate(times, failures, settle_s=settle_s)]
    assert loaded == sorted(set(loaded))
    assert loaded[-1] == len(times)


def test_a_first_change_is_not_delayed_and_the_rest_of_its_burst_is_one_reload():
    burst = [1 + number / 10 for number in range(10)]
    assert simulate(burst) == [(1.0, 1), (burst[-1] + schedule.QUIET_S, 10)]
    assert simulate(burst, settle_s=0.5) == [(burst[-1] + 0.5, 10)]


def test_keys_that_never_stop_changing_are_reloaded_at_intervals():
    assert 5 <= len(simulate([1 + number / 10 for number in range(100)])) <= 7


def test_only_a_pending_reload_runs_for_an_unchanged_file():
    assert (simulate([]), simulate([], is_reload_pending=True)) == ([], [(0.0, 0)])


KEYS = ("/kv/a/1", "/kv/a/2", "/kv/b/1")
READS = (Selection("/kv/a/1", False), Selection("/kv/a/", True), Selection("/kv/b/1", False))


@hypothesis.given(
    strategies.lists(strategies.tuples(strategies.sampled_from(KEYS), strategies.sampled_from(["put", "delete"]))),
    strategies.lists(strategies.tuples(strategies.integers(0, 1), strategies.integers(1, 4))),
)
def test_a_snapshot_is_at_one_revision_however_its_watches_interleave(changes, deliveries):
    history = [
        kv.Event(type=kind, item=kv.Item(key=key, value=str(revision), mod_revision=revision))
        for revision, (key, kind) in enumerate(changes, 2)
    ]

    def read(selection, revision):
        latest = {event.item.key: event for event in history[: revision - 1]}
        items = (event.item for key, event in latest.items() if event.type == "put" and selection.contains(key))
        return snapshot.Snapshot().take(items)

    current, watches, positions = snapshot.Snapshot(1), sorted(snapshot.plan_watches(READS, ())), [1, 1]
    for index, count in deliveries:
        current.values = {selection: read(selection, current.revision) for selection in READS}
        watch, start = watches[index], positions[index]
        positions[index] = end = min(start + count, len(history) + 1)
        events = [event for event in history[start - 1 : end - 1] if watch.contains(event.item.key)]
        current.advance(watch, kv.Watched(revision=end, events=tuple(events)))
        assert current.revision == max(positions)
        assert current.values == {selection: read(selection, current.revision) for selection in current.values}


def test_a_watch_that_the_token_may_not_read_is_split():
    reads = {Selection("/kv/app/a", False), Selection("/kv/app/b/", True)}
    assert snapshot.plan_watches(reads, ()) == {Selection("/kv/app/", True)}
    assert snapshot.plan_watches(reads, {Selection("/kv/app/", True)}) == reads
