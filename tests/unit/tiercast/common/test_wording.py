import pytest

from tiercast.common import wording


@pytest.mark.parametrize(
    ("items", "options", "expected"),
    [
        ("", {}, ""),
        ("abcde", {}, "a, b, c, d, e"),
        ("abcdefg", {}, "a, b, c, d, e and 2 more"),
        ("abc", {"limit": 2, "separator": "; "}, "a; b; and 1 more"),
        ("ab", {"total": 1202}, "a, b and 1,200 more"),
    ],
)
def test_a_listing_counts_the_items_that_it_omits(items, options, expected):
    assert wording.listing(items, **options) == expected


def test_nouns_agree_with_their_number():
    assert wording.count(1, "server") == "1 server"
    assert wording.count(0, "entry", "entries") == "0 entries"
    assert [wording.and_more(n, "line") for n in (-1, 0, 1, 2)] == [
        "",
        "",
        "and 1 more line",
        "and 2 more lines",
    ]


@pytest.mark.parametrize(
    ("text", "shortened"),
    [
        ("the new prices start", "the new prices start"),
        ("the new prices start today", "the new prices..."),
        ("prices of Tuesday and more", "prices of Tuesday..."),
        ("the new prices: tomorrow", "the new prices..."),
        ("a " + "x" * 30, "a " + "x" * 15 + "..."),
    ],
)
def test_a_shortened_text_is_marked_and_ends_after_a_word_if_possible(text, shortened):
    assert wording.shorten(text, 20) == shortened
