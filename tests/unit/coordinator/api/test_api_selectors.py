"""A request acts on exactly what its selectors name."""

import pytest

from coordinator.api.requests import parameters, selectors
from tiercast import errors
from tiercast.api import base, routes


@pytest.mark.parametrize("values", [[""], [" "], ["north,"], ["north", ""]])
@pytest.mark.parametrize("key", ["site", "server", "label", "like", "type", "who"])
def test_an_empty_selector_in_the_query_is_rejected(key, values):
    with pytest.raises(errors.UsageError):
        selectors.merge_repeated({key: values}, "curl/8.0")


def test_repeated_selectors_add_up():
    query = {"site": ["north, south", "east", "north"], "after": [""]}
    assert selectors.merge_repeated(query, "") == {"site": ["north,south,east"], "after": [""]}


@pytest.mark.parametrize("body", [b'{"site": " "}', b'{"site": "north,"}'])
def test_a_blank_site_does_not_end_the_freeze_of_the_whole_system(body):
    with pytest.raises(errors.UsageError):
        selectors.check_body(routes.BY_VERB[base.Verb.THAW], parameters.RequestParts(body=body))


def test_every_client_may_send_the_published_default_of_a_selector():
    checked = [route for route in routes.BY_VERB.values() if (route.body_type or route.request) in selectors.IN_BODY]
    assert len(checked) >= len(selectors.IN_BODY)
    for route in checked:
        field = selectors.IN_BODY[route.body_type or route.request]
        selectors.check_body(route, parameters.RequestParts(body=b'{"%s": ""}' % field.encode()))


def test_a_released_command_line_may_send_an_omitted_selector_as_empty():
    assert selectors.merge_repeated({"site": [""]}, "tiercast") == {"site": [""]}
