"""The response of a server agent to the `status` request."""

import msgspec

WORDS = (
    "server",
    "site",
    "state",
    "accepted",
    "digest",
    "level",
    "outcome",
    "detail",
    "parent",
    "turned_away",
)


def encoded(fields):
    """Return a complete status that has these fields."""
    return msgspec.json.encode(dict.fromkeys(WORDS, "") | {"boot": 0, "stale_since_s": None, "nodes": ()} | fields)
