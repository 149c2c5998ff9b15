"""The accepted differences from the previous release, each with its reason. A new release begins with an empty list."""

import re
from collections.abc import Callable
from typing import Any, NamedTuple

from tests.released.everyday import sequences


class Difference(NamedTuple):
    step: sequences.Step
    text: str
    """A line of `session.differences`, which begins with the name of the field."""
    old: dict[str, Any]
    new: dict[str, Any]
    """All that each version has shown after the step."""


class Correction(NamedTuple):
    reason: str
    explains: Callable[[Difference], bool]


def _is_about(one: Difference, pattern: str) -> bool:
    return re.match(pattern, one.text) is not None


def _is_verdict_on(one: Difference, program: str) -> bool:
    """Return whether the difference is the program's state, or a `--wait` that no longer fails."""
    is_state = _is_about(one, rf"(json: readers: )?readers: {program}\b|json: readers: (rejected|current|failed) ")
    return is_state or one.text == "exit is 0 instead of 5"


def _unblocks_children(one: Difference) -> bool:
    return one.text.endswith('child_takes_sigterm is "True" instead of "False"')


def _revokes_empty_default(one: Difference) -> bool:
    had_value = any(program["partner"] != "''" for program in one.old["programs"].values())
    has_default = all(program["partner"] == "''" for program in one.new["programs"].values())
    return had_value and has_default and _is_about(one, r"programs: .*: (partner is|error is null|last callback is)")


def _takes_changes_without_a_secret(one: Difference) -> bool:
    """In both versions, the programs run with the port that the folder has."""
    ports = [program["port"] for side in (one.old, one.new) for program in side["programs"].values()]
    has_taken_change = all(f"port={port}" in one.new["keys"] for port in ports)
    has_changed = "rejected" in one.old["readers"]["program"] and "rejected" not in one.new["readers"]["program"]
    return has_taken_change and has_changed and _is_verdict_on(one, "program")


def _deletes_discriminator(one: Difference) -> bool:
    is_step = one.step.words[:3] == ("kv", "del", f"{sequences.FOLDER}storage/kind")
    return is_step and (one.old["exit"], one.new["exit"]) == (64, 0)


def _caches_finished_values(one: Difference) -> bool:
    if one.step.action != "run_batch_offline" or not _is_about(one, "variables"):
        return False
    port = next(key for key in one.new["keys"] if key.startswith("port=")).removeprefix("port=")
    return f"SHOP_PORT={port}" in one.new["variables"]


def _forgives_one_failed_run(one: Difference) -> bool:
    states = [side["readers"]["batch"] for side in (one.old, one.new)]
    return states[0] != states[1] and "rejected" not in states[1] and _is_verdict_on(one, "batch")


def _reports_restarts(one: Difference) -> bool:
    return _is_about(one, r".*: (batch|service)\[\d+\]: restarts is true instead of false")


def _makes_second_attempt(one: Difference) -> bool:
    if not _is_about(one, "service: starts"):
        return False
    old, new = (side["service"]["starts"] for side in (one.old, one.new))
    twice = [2 if f"SHOP_PORT={sequences.TAKEN_PORT}" in start.split() else 1 for start in old]
    return new == [start for start, count in zip(old, twice, strict=True) for _ in range(count)]


CORRECTIONS = (
    Correction("a process that a validator had started could not be ended with SIGTERM", _unblocks_children),
    Correction("a removed secret whose default is the empty text stayed in use", _revokes_empty_default),
    Correction("a removed secret failed --wait for changes that the program took", _takes_changes_without_a_secret),
    Correction("the keys of a union could not be deleted one by one", _deletes_discriminator),
    Correction("the cache of a program with short runs kept its very first values", _caches_finished_values),
    Correction("one failed run counted as a rejection of the values", _forgives_one_failed_run),
    Correction(
        "the field `restarts` was false for a `kv exec --restart` that reads the coordinator", _reports_restarts
    ),
    Correction("with --ready, one crash rejected the values without a second attempt", _makes_second_attempt),
)
