"""Checks the selectors of an HTTP request, so that the request acts on exactly what it names.

The coordinator reads an empty selector as "everything". Only the HTTP request shows whether a selector was omitted or
was given with an empty value, so the check is made here. An empty body field is accepted, because the API's description
gives it as the default.
"""

import contextlib
from collections.abc import Mapping

import msgspec

from coordinator.api.requests import parameters
from tiercast.api import holds, routes, stages
from tiercast_core.support import name_lists

OWN_CLIENT = "tiercast"
"""The User-Agent of the command line and the Python client. Both check what the user typed, and every release of them
sends an empty query parameter for a selector that the user omitted.
"""
LISTS = frozenset({"site", "server", "label", "like", "type", "who", "verb", "outcome"})
"""The query parameters that take a comma-separated list."""
_SINGLE = frozenset({"on", "domain", "person"})
IN_BODY: Mapping[type[msgspec.Struct], str] = {
    holds.Freeze: "site",
    holds.Thaw: "site",
    stages.Steering: "server",
}
"""The body fields whose absence widens the effect of a request."""


def merge_repeated(query: Mapping[str, list[str]], user_agent: str) -> dict[str, list[str]]:
    """Return the query with the values of each repeated selector combined. Raises `UsageError` for an empty
    selector.
    """
    result = dict(query)
    for key, values in query.items():
        if user_agent == OWN_CLIENT and values == [""]:
            continue
        if key in LISTS:
            result[key] = [name_lists.join_values(f"the query parameter {key}", values)]
        elif key in _SINGLE and not all(value.strip() for value in values):
            raise name_lists.empty_selector_error(f"the query parameter {key}")
    return result


def check_body(route: routes.Route, parts: parameters.RequestParts) -> None:
    """Raise `UsageError` if a selector in the request body is blank or has an empty entry."""
    field = IN_BODY.get(route.body_type or route.request)
    if field is None or parts.path.get("action", "skip") != "skip":
        return
    # A malformed body is reported when the request is built.
    with contextlib.suppress(msgspec.DecodeError, RecursionError):
        value = msgspec.json.decode(parts.body, type=dict[str, object]).get(field)
        if isinstance(value, str) and value:
            name_lists.join_values(f"the field {field}", [value])
