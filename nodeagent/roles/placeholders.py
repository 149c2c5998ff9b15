"""Placeholders for a role's place: `{files} {state} {server} {address} {role} {site}`. Pure.

Law: only these six are replaced, and only with single braces: `{{site}}` of a template engine, `${site}` of a shell
and `%{site}` of a log format stay unchanged.
"""

import difflib
import functools
import re
from collections.abc import Iterable, Mapping

NAMES = ("files", "state", "server", "address", "role", "site")
_OTHERWISE = {
    **dict.fromkeys(("addr", "host", "ip"), "address"),
    **dict.fromkeys(("config", "conf", "file"), "files"),
    **dict.fromkeys(("data", "dir", "home"), "state"),
    **dict.fromkeys(("hostname", "node"), "server"),
}
"""Common wrong names, and the placeholders that they mean."""
_OF_PROGRAMS = frozenset({"states", "servers", "addresses", "roles", "sites"})
_KNOWN = re.compile(r"\{(" + "|".join(NAMES) + r")\}")
_ANY = re.compile(r"(?<![{$%])\{([a-z_]{2,20})\}(?!\})")


def fill(text: str, values: Mapping[str, str]) -> str:
    """Replace the placeholders; `values` has all of `NAMES`, and inserted text is not searched again."""
    return _KNOWN.sub(lambda match: values[match[1]] if _alone(match) else match[0], text)


def _alone(match: re.Match[str]) -> bool:
    before = match.string[: match.start()][-1:]
    if before in {"$", "%"}:
        return False
    return not (before == "{" and match.string[match.end() :][:1] == "}")


def unknown(texts: Iterable[str]) -> tuple[str, ...]:
    """Words in braces that look like a placeholder but are none, sorted."""
    braced = [text for text in texts if "{" in text]
    if not braced:
        return ()
    return tuple(sorted({word for text in braced for word in _unknown(text)}))


@functools.lru_cache(256)  # the roles of a template share their files
def _unknown(text: str) -> frozenset[str]:
    return frozenset(_ANY.findall(text)).difference(NAMES)


@functools.lru_cache(1024)
def near(word: str) -> str:
    """The placeholder that was probably meant, or an empty text."""
    return _OTHERWISE.get(word) or next(iter(difflib.get_close_matches(word, NAMES, 1, 0.8)), "")


@functools.lru_cache(1024)
def mistyped(word: str) -> str:
    """As `near`, for the text of a file: words that programs often use in braces themselves give an empty text."""
    return "" if word in _OTHERWISE or word in _OF_PROGRAMS else near(word)
