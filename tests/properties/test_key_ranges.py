"""Properties of key ranges: counting them in the store's tree, and finding the prefix that permissions are checked
against.
"""

import hypothesis
from hypothesis import strategies as st

from coordinator.api.etcd import spans
from coordinator.store import commands, tree

KEYS = st.lists(st.sampled_from(b"\x00/0a\xff"), min_size=1, max_size=4).map(bytes)
LARGE = tree.build((b"%05d" % number, number) for number in range(5000))


@hypothesis.given(st.integers(0, 6000), st.integers(0, 6000))
def test_counting_a_range_agrees_with_listing_it(start, end):
    bounds = b"%05d" % start, b"%05d" % end
    assert LARGE.count(*bounds) == len(list(LARGE.pairs(*bounds)))


@hypothesis.settings(max_examples=1000)
@hypothesis.given(KEYS, KEYS, KEYS)
def test_a_span_passes_the_check_of_a_scope_exactly_if_it_lies_inside(start, end, scope):
    span, prefix = spans.from_request_range(start, end), spans.to_store_key(scope)
    if not spans.is_empty(span):
        inside = prefix <= span.start and span.end <= commands.prefix_end(prefix)
        assert span.common_prefix.startswith(prefix) == inside
