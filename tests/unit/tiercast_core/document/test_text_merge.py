"""Two edits of one text are combined unless they change the same word differently."""

import pytest

from tiercast_core.document.changes import text_merge


@pytest.mark.parametrize(
    ("one", "other", "expected"),
    [
        ("A b c", "a B c", "A B c"),
        ("a c", "a b c d", "a c d"),
        ("a B c", "a B c", "a B c"),
        ("a x b c", "a B c", "a x B c"),
        ("a B c", "a X c", None),
        ("a c", "a B c", None),
    ],
)
def test_edits_are_combined_in_either_order(one, other, expected):
    def text(words):
        return words and "".join(f"{word}\r\n" for word in words.split())

    assert text_merge.merge(text("a b c"), text(one), text(other)) == text(expected)
    assert text_merge.merge(text("a b c"), text(other), text(one)) == text(expected)


def test_edits_of_different_values_on_one_line_are_combined():
    line = 'variables: {{version: "{}", tax: {}}}\n'.format
    assert text_merge.merge(line("1.0", 19), line("1.1", 19), line("1.0", 7)) == line("1.1", 7)
    assert text_merge.merge(line("1.0", 19), line("1.1", 19), line("2.0", 19)) is None
