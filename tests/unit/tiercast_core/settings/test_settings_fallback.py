"""With which settings a program starts, and when it has accepted or rejected them."""

import collections
import math

from tiercast_core.settings import settings_fallback
from tiercast_core.settings.settings_fallback import Step, Verdict

Values = collections.namedtuple("Values", "variables revision keys", defaults=[{}])  # noqa: PYI024 tests have no annotations
OLD, NEW, THIRD = (Values({"PRINTER": name}, number) for number, name in enumerate(("usb0", "usb1", "usb2"), 1))


def run(fallback, now):
    """Start the program, which becomes ready after ten seconds, and return its values."""
    values = fallback.start(now)
    fallback.on_ready(now + 10)
    return values


def after_change(values=NEW):
    """Return a state machine whose program has saved OLD, and was stopped at 100 s for `values`."""
    fallback = settings_fallback.Fallback(OLD, ready_timeout_s=30)
    fallback.on_values(OLD, 0)
    run(fallback, 0)
    fallback.on_values(values, 99)
    assert fallback.advance(99) is None
    assert fallback.advance(100) is Step.RESTART
    fallback.on_stop(100)
    return fallback


def after_rejection():
    """Return a state machine that has rejected NEW at 102 s."""
    fallback = after_change()
    for now, verdict in ((100, Verdict.TRY_AGAIN), (101, Verdict.TRY_OTHERS)):
        assert fallback.start(now) == NEW
        assert fallback.on_failure("exited", now + 1) is verdict
    assert (fallback.rejection, fallback.suspicion) == ("exited", "")
    assert run(fallback, 102) == OLD
    assert (fallback.rejection, fallback.in_use) == ("exited", OLD)
    return fallback


def test_values_are_acknowledged_when_ready_and_saved_after_a_minute():
    fallback = after_change()
    assert (fallback.start(100), fallback.in_use) == (NEW, OLD)
    fallback.on_ready(110)
    assert (fallback.advance(169), fallback.in_use, fallback.saved, fallback.due_at) == (None, NEW, OLD, 170)
    assert (fallback.advance(170), fallback.saved, fallback.due_at) == (None, NEW, math.inf)
    assert fallback.on_failure("killed", 171) is Verdict.UNRELATED
    assert fallback.start(172) == NEW


def test_first_values_are_saved_as_soon_as_the_program_is_ready():
    fallback = settings_fallback.Fallback(None)
    assert not fallback.can_start
    fallback.on_values(OLD, 0)
    run(fallback, 0)
    assert fallback.saved == OLD
    assert fallback.on_failure("exited", 12) is Verdict.ALL_FAILED
    assert (fallback.failure.reason, fallback.rejection, fallback.in_use) == ("exited", "", None)


def after_second_attempt():
    """Return a state machine whose program has failed once with NEW, and has outlasted that run at 138 s."""
    fallback = after_change()
    run(fallback, 100)
    assert fallback.on_failure("exited", 115) is Verdict.TRY_AGAIN
    assert run(fallback, 115) == NEW
    fallback.advance(137)
    assert (fallback.suspicion, fallback.rejection, fallback.in_use, fallback.due_at) == ("exited", "", None, 138)
    fallback.advance(138)
    assert (fallback.suspicion, fallback.rejection, fallback.in_use) == ("", "", NEW)
    return fallback


def test_one_crash_costs_one_restart_with_the_same_values():
    fallback = after_second_attempt()
    assert (fallback.advance(1000), fallback.saved) == (None, NEW)


def test_second_failure_rejects_the_values_even_if_it_comes_later_than_the_first():
    fallback = after_second_attempt()
    assert fallback.on_failure("killed", 180) is Verdict.TRY_OTHERS
    assert (fallback.rejection, fallback.start(180)) == ("killed", OLD)


def test_other_values_get_a_second_attempt_of_their_own():
    fallback = after_rejection()
    fallback.on_values(THIRD, 120)
    fallback.on_stop(121)
    fallback.start(121)
    assert fallback.on_failure("exited", 122) is Verdict.TRY_AGAIN


def test_clean_exits_are_a_rejection_only_if_the_old_values_outlast_them():
    fallback = after_change()
    for now in (100, 115):
        assert run(fallback, now) == NEW
        fallback.on_failure("exited", now + 15, is_clean=True)
    assert run(fallback, 130) == OLD
    fallback.advance(152)
    assert fallback.rejection == ""
    fallback.advance(153)
    assert fallback.rejection == "exited"


def test_program_that_is_not_ready_in_time_is_abandoned_only_if_there_are_other_values():
    fallback = after_change()
    fallback.start(100)
    assert (fallback.advance(129), fallback.advance(130)) == (None, Step.ABANDON)
    assert (fallback.on_failure("late", 130), fallback.rejection) == (Verdict.TRY_OTHERS, "late")
    alone = settings_fallback.Fallback(None, ready_timeout_s=30)
    alone.on_values(NEW, 0)
    alone.start(0)
    assert alone.advance(1000) is None


def test_rejection_is_withdrawn_if_the_old_values_fail_too():
    fallback = after_rejection()
    assert fallback.on_failure("exited", 125) is Verdict.ALL_FAILED
    assert (fallback.rejection, fallback.start(126)) == ("", NEW)
    fallback.on_failure("exited", 127)
    assert (fallback.rejection, run(fallback, 127)) == ("", OLD)
    fallback.advance(140)
    assert fallback.rejection == "exited"


def test_rejected_values_are_tried_again_and_accepted_if_they_work():
    fallback = after_rejection()
    assert (fallback.advance(401), fallback.advance(402)) == (None, Step.RESTART)
    fallback.on_stop(420)
    assert run(fallback, 420) == NEW
    assert (fallback.rejection, fallback.in_use) == ("exited", OLD)
    fallback.advance(433)
    assert (fallback.rejection, fallback.in_use) == ("", NEW)


def test_delay_before_the_next_attempt_grows():
    fallback = after_rejection()
    fallback.on_stop(420)
    fallback.start(420)
    fallback.on_failure("exited", 421)
    run(fallback, 421)
    fallback.advance(434)
    assert (fallback.rejection, fallback.restart_at) == ("exited", 421 + 3600)


def test_revert_ends_a_rejection_without_a_restart():
    fallback = after_rejection()
    fallback.on_values(reverted := OLD._replace(revision=9), 130)
    assert (fallback.advance(1000), fallback.rejection, fallback.in_use, fallback.saved) == (
        None,
        "",
        reverted,
        reverted,
    )


def test_values_that_a_quick_change_has_replaced_are_the_first_fallback():
    fallback = after_change()
    run(fallback, 100)
    fallback.on_values(THIRD, 120)
    fallback.on_stop(121)
    for now, expected in ((121, THIRD), (122, THIRD), (123, NEW)):
        assert fallback.start(now) == expected
        fallback.on_failure("exited", now + 1)
    assert (fallback.start(124), fallback.rejection) == (OLD, "exited")


def test_run_that_completes_its_work_proves_its_values():
    fallback = after_change()
    fallback.start(100)
    fallback.on_finished(135)
    assert (fallback.in_use, fallback.saved, fallback.start(136)) == (NEW, NEW, NEW)


def test_a_single_change_restarts_at_once_and_a_second_one_waits_for_more():
    fallback = after_change()
    run(fallback, 100)
    fallback.on_values(Values({"PRINTER": "a"}, 10), 200)
    assert fallback.restart_at == 200 + settings_fallback.FIRST_SETTLE_S
    fallback.on_values(Values({"PRINTER": "b"}, 11), 200.01)
    assert fallback.restart_at == 200.01 + settings_fallback.SETTLE_S


def test_changes_in_quick_succession_cause_one_restart_after_the_delay():
    fallback = after_change()
    run(fallback, 100)
    for tenth in range(100):
        fallback.on_values(Values({"PRINTER": str(tenth)}, 10 + tenth), 200 + tenth / 10, delay_s=5)
    assert fallback.restart_at == 200 + 5 + settings_fallback.LONGEST_SETTLE_S


def test_failures_are_put_down_to_the_values_only_until_all_values_have_failed():
    fallback = after_change()
    suspected = []
    for now in range(100, 105):
        fallback.start(now)
        suspected.append(fallback.can_fall_back)
        fallback.on_failure("exited", now + 1)
    assert suspected == [True, True, False, False, False]


def test_values_that_were_saved_for_lack_of_others_are_still_on_probation_after_a_fresh_start():
    fallback = settings_fallback.Fallback(OLD, is_saved_stable=False)
    fallback.on_values(OLD, 0)
    run(fallback, 0)
    assert fallback.on_failure("exited", 15) is Verdict.ALL_FAILED


def after_saving_new():
    fallback = after_change()
    run(fallback, 100)
    fallback.advance(170)
    assert (fallback.saved, fallback.previous.values) == (NEW, OLD)
    return fallback


def values_after_failures(fallback, now):
    """Return the values of all starts, if THIRD arrives and the program fails whatever it gets."""
    fallback.on_values(THIRD, now)
    taken = set()
    for second in range(now, now + 8):
        taken.add(fallback.start(second).variables["PRINTER"])
        fallback.on_failure("exited", second + 1)
    return taken


def test_return_to_the_previous_values_saves_them_at_once_although_the_restart_is_postponed():
    fallback = after_saving_new()
    fallback.on_values(returned := OLD._replace(revision=9), 200)
    assert (fallback.advance(1000), fallback.saved, fallback.previous) == (Step.RESTART, returned, None)
    fallback.on_stop(1000)
    assert values_after_failures(fallback, 1000) == {"usb0", "usb2"}


def test_values_that_are_withdrawn_during_their_probation_are_never_saved():
    fallback = after_change()
    run(fallback, 100)
    fallback.on_values(OLD, 120)
    assert (fallback.advance(1000), fallback.saved, fallback.due_at) == (Step.RESTART, OLD, math.inf)
    fallback.on_stop(1000)
    assert values_after_failures(fallback, 1000) == {"usb0", "usb2"}


def test_withdrawn_values_that_are_written_again_are_saved_again():
    fallback = after_saving_new()
    fallback.on_values(OLD, 200)
    fallback.on_values(NEW, 200.1)
    assert (fallback.advance(201), fallback.saved, fallback.previous.values) == (None, NEW, OLD)


def test_return_after_a_day_is_an_ordinary_change():
    fallback = after_saving_new()
    fallback.on_values(OLD, 170 + settings_fallback.PREVIOUS_S)
    assert fallback.saved == NEW


def test_values_on_probation_are_recent_until_they_fail_or_are_withdrawn():
    fallback = after_change()
    fallback.start(100)
    assert fallback.recent == []
    fallback.on_ready(110)
    fallback.on_values(THIRD, 120)
    fallback.on_stop(121)
    run(fallback, 121)
    assert fallback.recent == [THIRD, NEW]
    fallback.on_failure("exited", 135)
    assert fallback.recent == [NEW]
    fallback.on_values(OLD, 136)
    assert fallback.recent == []


def test_recent_values_that_were_withdrawn_during_a_power_cut_never_return():
    fallback = settings_fallback.Fallback(OLD, recent=[NEW])
    assert fallback.start(0) == NEW
    fallback.on_values(OLD, 1)
    fallback.on_stop(2)
    assert values_after_failures(fallback, 2) == {"usb0", "usb2"}


def login(user, password):
    return Values({"USER": user, "PASSWORD": password}, 0, {"user": user})


def after_login():
    """Return a state machine whose program runs with the user ada and the password 1."""
    fallback = settings_fallback.Fallback(
        login("ada", "1"), combine=lambda keys, secrets: login(keys.variables["USER"], secrets.variables["PASSWORD"])
    )
    fallback.on_values(fallback.saved, 0)
    run(fallback, 0)
    return fallback


def starts_after(fallback, values, now, works, rejection=""):
    """Write values, and return the user and the password of each start, until one is among those that work."""
    fallback.on_values(values, now, rejection=rejection)
    assert fallback.advance(now + 1) is Step.RESTART
    fallback.on_stop(now + 1)
    starts = []
    while starts.append("".join(fallback.start(now + 1).variables.values())) or starts[-1] not in works:
        assert fallback.on_failure("exited", now + 1) is not Verdict.ALL_FAILED
    fallback.on_ready(now + 1)
    return starts


def test_rotation_keeps_the_working_keys_and_does_not_retry_rejected_ones():
    fallback, works = after_login(), {"ada1", "ada2", "ada3"}
    assert starts_after(fallback, login("typo", "1"), 100, works) == ["typo1", "typo1", "ada1"]
    assert starts_after(fallback, login("typo", "2"), 110, works) == ["ada2"]
    assert starts_after(fallback, login("typo", "3"), 120, works) == ["ada3"]
    assert fallback.set_aside == (login("typo", "3"), "exited", 401)
    assert (fallback.advance(400), fallback.saved) == (None, login("ada", "3"))
    fallback.advance(401)
    assert starts_after(fallback, login("typo", "3"), 401, works)[-1] == "ada3"
    assert (fallback.set_aside, fallback.rejection) == (None, "exited")


def test_rotation_reaches_a_replica_whose_keys_another_one_has_rejected():
    fallback = after_login()
    fallback.on_values(login("typo", "1"), 100)
    assert starts_after(fallback, login("typo", "2"), 110, {"ada2"}, "another has rejected it") == ["ada2"]
    fallback.on_values(login("ada", "2"), 120)
    assert (fallback.set_aside, fallback.advance(1000)) == (None, None)


def test_rejected_user_is_tried_with_a_password_that_fails_for_the_earlier_user():
    fallback, works = after_login(), {"ada1", "bob2"}
    starts_after(fallback, login("bob", "1"), 100, works)
    assert starts_after(fallback, login("bob", "2"), 110, works) == ["ada2", "ada2", "bob2"]
    assert (fallback.in_use, fallback.set_aside, fallback.rejection) == (login("bob", "2"), None, "")


def test_wrong_keys_do_not_undo_a_rotation_and_a_wrong_secret_does_not_undo_new_keys():
    assert starts_after(after_login(), login("typo", "2"), 100, {"ada1", "ada2"})[-1] == "ada2"
    assert starts_after(after_login(), login("bob", "2"), 100, {"ada1", "bob1"})[-1] == "bob1"


def test_withdrawn_keys_go_back_without_the_rotation_that_has_followed_them():
    fallback = after_login()
    for now, values in ((100, login("bob", "1")), (200, login("bob", "2"))):
        starts_after(fallback, values, now, {"bob1", "bob2"})
        fallback.advance(now + 70)
    fallback.on_values(login("ada", "2"), 300)
    assert fallback.saved == login("ada", "2")
