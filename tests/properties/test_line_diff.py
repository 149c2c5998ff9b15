"""The law of a unified difference: its lines are those of both texts."""

import re
from collections.abc import Sequence

import hypothesis
from hypothesis import strategies as st

from tiercast_core.formats import line_diff

LINES = st.lists(st.sampled_from(["a", "b", "c", "", "}", "-x", "+x", "@@"]), max_size=30)
HUNK = re.compile(r"@@ -(\d+)(?:,(\d+))? \+(\d+)(?:,(\d+))? @@")


def patched(old: Sequence[str], lines: Sequence[str]) -> list[str]:
    """What `patch` makes of the old text."""
    made, place, index = list[str](), 0, 0
    while index < len(lines):
        match = HUNK.fullmatch(lines[index])
        assert match is not None, lines[index]
        start, gone, _, come = (int(number or 1) for number in match.groups())
        start -= gone > 0
        made += old[place:start]
        assert len(made) == int(match[3]) - (come > 0)
        place, index = start, index + 1
        while gone or come:
            sign, text = lines[index][0], lines[index][1:]
            if sign in " -":
                assert old[place] == text
                place, gone = place + 1, gone - 1
            if sign in " +":
                made.append(text)
                come -= 1
            index += 1
    return made + list(old[place:])


@hypothesis.given(LINES, LINES)
def test_the_old_text_patched_is_the_new_one(old: list[str], new: list[str]) -> None:
    assert patched(old, line_diff.unified(old, new)) == new
    assert line_diff.unified(old, old) == ()


@hypothesis.given(
    st.lists(st.integers(0, 400), min_size=250, max_size=400).map(lambda some: [f"line {n}" for n in some]),
    st.randoms(use_true_random=False),
)
@hypothesis.settings(max_examples=20)
def test_a_large_text_is_split_at_lines_that_occur_once(old: list[str], rng: object) -> None:
    new = [line for line in old if rng.random() > 0.1]  # type: ignore[attr-defined]
    new.insert(len(new) // 2, "new")
    found = line_diff.unified(old, new)
    assert patched(old, found) == new


def test_a_few_changes_of_a_large_text_stay_few() -> None:
    old = [f"line {number % 997}" if number % 2 else "}" for number in range(60_000)]
    new = list(old)
    for place in range(1, 60_000, 6000):
        new[place] = "changed"
    regions = line_diff.changed_regions(old, new)
    assert len(regions) == 10
