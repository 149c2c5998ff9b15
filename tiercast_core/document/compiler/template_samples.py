"""Provides typical values for the placeholders that a server fills in. The module is pure.

If a template has applied an operation to a placeholder, the compiler renders the template again with these values. If
the file is wrong for every set of values, the template is rejected. Otherwise, the operation only causes a warning.
"""

import re
import zlib

SETS = (0, 1)
"""The sets differ in everything that two real servers may not have in common."""
_PATHS = frozenset({"state", "files", "secret", "artifact"})


def value(match: re.Match[str], number: int) -> str:
    """Return the value of a placeholder in one of the `SETS`. Placeholders of different roles get different values."""
    kind, own = match["kind"], zlib.crc32((match["argument"] or "").encode(errors="replace"))
    if kind in {"address", "active"}:
        return (f"10.1.{own % 251}.{own % 241}", f"198.51.100.{own % 251}")[number]
    if kind == "port":
        return str((10000 + own % 50000, 100 + own % 900)[number])
    if kind in _PATHS:
        return (f"/var/lib/tiercast/{kind}/app-{own % 100}", f"/srv/Data_{own}/{kind}")[number]
    return (f"Xq{own}", f"w{own % 997}z")[number]  # no encoding of a secret changes these characters
