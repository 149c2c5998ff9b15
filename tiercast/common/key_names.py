"""Explains the name that a key with a leading slash has in Tiercast.

In etcd, `/app/a` is an ordinary key. In Tiercast, a leading slash makes a name absolute, and the same key is
`/kv//app/a`.
"""

import re
from typing import Final

from tiercast import errors
from tiercast.common import wording

ROOT: Final = "/kv/"
"""The prefix of users' keys, to which a name without a leading slash is relative."""
TYPE_MARKER: Final = ".types-"
_TYPE_MARKER: Final = re.compile(r"\.types-[0-9]{1,4}-.*=[a-z]*", re.DOTALL)


def absolute(name: str) -> str:
    """Return the absolute form of a key name or prefix."""
    return name if name.startswith("/") else ROOT + name


def reject_empty_prefix(prefix: str) -> None:
    """Raise `UsageError` for an empty prefix of keys to remove, which is what an unset variable produces."""
    if not prefix:
        raise errors.UsageError("the prefix is empty", hint=f"name a prefix, or {ROOT} for all keys")


def is_named_after_lease(name: str, lease: int) -> bool:
    """Return whether a key with this lease is a place in the queue of a lock, an election or a semaphore. All clients
    of a lock apply this rule. A few of etcd's client libraries write the lease in decimal.
    """
    return lease != 0 and name.rpartition("/")[2] in {f"{lease:x}", str(lease)}


def is_type_marker(name: str | bytes) -> bool:
    """Return whether a key only holds the types of its neighbours, as `key_types` describes. No listing shows it."""
    if name[-1:] != ("/" if isinstance(name, str) else b"/"):
        return False
    text = name if isinstance(name, str) else name.decode(errors="replace")
    return _TYPE_MARKER.fullmatch(text[:-1].rpartition("/")[2]) is not None


def leading_slash_hint(name: str) -> str:
    """Return a hint for an absolute name outside the users' keys, and an empty string for any other name."""
    if absolute(name).startswith(ROOT):
        return ""
    shown = wording.escape_line_breaks(name)
    return f"your own keys are under {ROOT}; what etcd calls {shown} is {ROOT}{shown} in Tiercast"
