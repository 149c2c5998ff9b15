"""The drill for keys notices a `kv apply --wait` that succeeds before a program has the new settings."""

import pytest

from tests.drill.keys import checks

STAMPS = ["first", "awaited9", "awaited10", "awaited11"]
SUCCESS = ("awaited10", 100.0, "2 of 2 reporting programs use revision 15")
TRUTHFUL = [("blocking", 99.9, "awaited9"), ("exec", 98.0, "first"), ("exec", 130.0, "awaited10")]


def test_a_program_may_use_older_settings_before_a_success_and_newer_ones_after_it():
    assert checks.false_successes(STAMPS, [SUCCESS], [*TRUTHFUL, ("asyncio", 140.0, "awaited11")]) == []


@pytest.mark.parametrize("older", ["first", "awaited9"])
def test_a_success_is_false_if_any_program_still_logs_older_settings(older):
    assert checks.false_successes(STAMPS, [SUCCESS], [*TRUTHFUL, ("asyncio", 101.5, older)]) == [
        f"asyncio still used {older} 1.5 s after `kv apply --wait` had confirmed awaited10: {SUCCESS[2]}"
    ]
