"""The prefix that keys or names share."""

import pytest

from tiercast_core.support import prefixes


@pytest.mark.parametrize(
    ("texts", "expected"),
    [(["a/b"], "a/b"), (["a/bc", "a/b"], "a/b"), (["a/bx", "a/c", "a/by"], "a/"), (["a", "b"], ""), (["", "a"], "")],
)
def test_a_common_prefix_may_end_anywhere(texts, expected):
    assert prefixes.common(texts) == expected
    assert prefixes.common([text.encode() for text in texts]) == expected.encode()
