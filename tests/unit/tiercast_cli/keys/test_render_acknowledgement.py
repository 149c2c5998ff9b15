"""What `kv render --watch` reports after each step of its watch."""

import random

import pytest

from tests.support import terminal
from tiercast.api import kv, readers
from tiercast.settings import reports
from tiercast_cli.keys.render import acknowledgement, schedule, snapshot
from tiercast_core.propagation.keys import reader_table

CHECK, RELOAD = schedule.Failure("the check exited with code 1"), schedule.Failure("the reload exited with code 1")
TEMPLATE = schedule.Failure("the template has an error", is_certain=True)


def folder(revision, **keys):
    return snapshot.Folder(revision, {name: text.encode() for name, text in keys.items()})


def replace(answer, keys):
    answer.on_rendered(keys, schedule.Outcome.REPLACED, None, is_reload_pending=True)


def fail(answer, keys, failure):
    answer.on_rendered(keys, schedule.Outcome.FAILED, failure, is_reload_pending=False)


def fail_reload_twice(answer):
    for _ in range(2):
        answer.on_reloaded(RELOAD, succeeded=False)


@pytest.fixture
def answer():
    answer = acknowledgement.Acknowledgement()
    answer.on_rendered(folder(1, port="80"), schedule.Outcome.UNCHANGED, None, is_reload_pending=False)
    return answer


def test_keys_are_confirmed_only_after_the_reload(answer):
    replace(answer, folder(2, port="81", name="a"))
    answer.on_reloaded(RELOAD, succeeded=False)
    assert answer.status == reports.Status(1, 1)
    answer.on_reloaded(None, succeeded=True)
    assert answer.status == reports.Status(2, 2)


def test_a_reload_that_also_fails_with_the_previous_files_rejects_nothing(answer):
    replace(answer, folder(2, port="81"))
    for _ in range(3):
        assert answer.is_undecided
        answer.on_reloaded(RELOAD, succeeded=False, is_outage=True)
    assert answer.status == reports.Status(1, 1, postponed=acknowledgement.OUTAGE)
    fail_reload_twice(answer)
    assert (answer.status.rejected, answer.is_undecided) == (2, False)


def test_a_watch_reports_on_the_outermost_folders_of_its_keys():
    names = ("/kv/a/b/c", "/kv/a/d", "/kv/a-b/c/d", "/kv/top", "/acks/north/a")
    selections = [
        *(snapshot.Selection(name, prefix=False) for name in names),
        snapshot.Selection("/kv/e/", prefix=True),
    ]
    assert snapshot.find_folders(selections) == {"/kv/a/", "/kv/a-b/c/", "/kv/e/"}


def test_unchanged_files_confirm_nothing_while_an_earlier_reload_is_pending():
    answer = acknowledgement.Acknowledgement()
    answer.on_rendered(folder(1, port="80"), schedule.Outcome.UNCHANGED, None, is_reload_pending=True)
    assert answer.status == reports.Status()


@pytest.mark.parametrize(
    ("failures", "reason"),
    [([CHECK], ""), ([CHECK, CHECK], CHECK.reason), ([TEMPLATE], TEMPLATE.reason), ([None] * 3, "")],
)
def test_new_keys_are_rejected_after_a_template_error_or_two_failed_checks(answer, failures, reason):
    for failure in failures:
        fail(answer, folder(2, port="x"), failure)
    assert answer.status == reports.Status(1, 1, 2 if reason else 0, reason)


def test_other_keys_get_two_attempts_of_their_own(answer):
    for keys in (folder(2, port="x"), folder(2, port="x"), folder(3, port="y")):
        fail(answer, keys, CHECK)
    assert answer.status == reports.Status(1, 1)


def test_a_failed_reload_rejects_only_the_keys_that_are_in_the_files(answer):
    replace(answer, folder(2, port="81"))
    fail_reload_twice(answer)
    assert answer.status == reports.Status(1, 1, 2, RELOAD.reason)
    fail(answer, folder(3, port="82"), None)
    assert answer.status == reports.Status(1, 1)
    answer.on_reloaded(None, succeeded=True)
    assert answer.status == reports.Status(2, 1)


def test_a_failure_with_confirmed_keys_is_no_rejection(answer):
    replace(answer, folder(5, port="80"))
    fail_reload_twice(answer)
    assert answer.status == reports.Status(5, 1, callback_error=RELOAD.reason)


def test_a_return_to_the_confirmed_keys_waits_for_its_reload(answer):
    replace(answer, folder(2, port="80", wrong="1"))
    fail_reload_twice(answer)
    replace(answer, folder(3, port="80"))
    assert answer.status == reports.Status()
    answer.on_reloaded(None, succeeded=True)
    assert answer.status == reports.Status(3, 1)


def test_the_folder_omits_locks_that_were_read_or_have_arrived_later():
    keys, selection = snapshot.Snapshot(1), snapshot.Selection("/kv/web/", prefix=True)
    first, second = (kv.Item(key=f"/kv/web/lock/{n:x}", value="", lease=n, mod_revision=n) for n in (1, 26))
    keys.values[selection] = keys.take([kv.Item(key="/kv/web/port", value="80", lease=1), first])
    keys.advance(selection, kv.Watched(revision=26, events=(kv.Event(type="put", item=second),)))
    assert keys.to_folder(keys.values[selection]) == snapshot.Folder(26, {"/kv/web/port": b"80"})


@pytest.mark.parametrize("options", [("web/",), ("", "--watch"), ("/web/", "--watch")])
def test_the_option_needs_a_watch_and_a_folder_of_keys(tmp_path, options):
    done = terminal.Terminal(tmp_path).run("kv", "render", "t.j2", "out", "--acknowledge", *options)
    assert (done.exit, "--acknowledge" in done.stderr) == (64, True)


@pytest.mark.parametrize("seed", range(40))
def test_a_renderer_counts_as_current_only_if_its_program_has_loaded_the_keys(seed):
    """Writes, failed steps and disk errors come in any order, and the coordinator's rule evaluates each report."""
    draw, answer, plan = random.Random(seed), acknowledgement.Acknowledgement(), schedule.Schedule(0.0)
    stored, written, loaded, now = folder(1, port="0"), None, None, 0.0
    for remaining in range(80, 0, -1):
        now, is_calm = now + 20, remaining <= 5
        fails = not is_calm and draw.random() < 0.4
        if not is_calm and draw.random() < 0.3:
            stored = folder(stored.revision + 1, port=draw.choice("012"))
            plan.on_change(now)
        elif (step := plan.next_step(now)) is schedule.Step.RELOAD:
            loaded = loaded if fails else written
            plan.on_reloaded(now, succeeded=not fails)
            answer.on_reloaded(RELOAD if fails else None, succeeded=not fails)
        elif step is schedule.Step.RENDER:
            success = schedule.Outcome.UNCHANGED if written == stored.values else schedule.Outcome.REPLACED
            outcome, failure = (
                (schedule.Outcome.FAILED, draw.choice((CHECK, TEMPLATE, None))) if fails else (success, None)
            )
            written = written if fails else stored.values
            plan.on_rendered(now, outcome)
            answer.on_rendered(stored, outcome, failure, is_reload_pending=plan.is_reload_pending)
        fields = {name: getattr(answer.status, name) for name in ("revision", "keys", "rejected", "callback_error")}
        entry = reader_table.Entry(readers.Ack(prefix="/kv/web/", id="a", **fields), now, now + 1, now)
        state = entry.state(reader_table.FolderSummary(stored.revision, stored.revision, 1), now)
        assert state != readers.CURRENT or written == loaded == stored.values
    assert state == readers.CURRENT
