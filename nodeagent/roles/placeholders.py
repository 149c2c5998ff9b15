"""The placeholders `{files} {state} {server} {address} {role} {site}` of a program. The module is pure.

Only these six are replaced, and only in single braces: a template's `{{site}}`, a shell's `${site}` and a log
format's `%{site}` are left unchanged. This set is frozen for `tiercast/1`.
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
"""Names that users often write by mistake, each mapped to the placeholder that was meant."""
_OF_PROGRAMS = frozenset({"states", "servers", "addresses", "roles", "sites"})
_KNOWN = re.compile(r"\{(" + "|".join(NAMES) + r")\}")
_NAMED = re.compile(r"\{([a-z_]{2,20}):([A-Za-z0-9_-]{1,100})\}")
_ANY = re.compile(r"(?<![{$%])\{([a-z_]{2,20})\}(?!\})")


def substitute(text: str, values: Mapping[str, str]) -> str:
    """Replace the placeholders such as `{server}` in `text`. `values` must have an entry for each of `NAMES`.
    Placeholders inside the inserted values are not replaced.
    """
    return _KNOWN.sub(lambda match: values[match[1]] if _is_unescaped(match) else match[0], text)


def names_of_kind(text: str, kind: str) -> frozenset[str]:
    """Return the `name` of each placeholder `{kind:name}` in `text` that has the given `kind`."""
    return frozenset(match[2] for match in _NAMED.finditer(text) if match[1] == kind and _is_unescaped(match))


def substitute_named(text: str, values: Mapping[tuple[str, str], str]) -> str:
    """Replace each placeholder `{kind:name}` in `text` for which `values` has the key `(kind, name)`. Placeholders
    inside the inserted values are not replaced.
    """
    return _NAMED.sub(
        lambda match: values.get((match[1], match[2]), match[0]) if _is_unescaped(match) else match[0], text
    )


def _is_unescaped(match: re.Match[str]) -> bool:
    before = match.string[: match.start()][-1:]
    if before in {"$", "%"}:
        return False
    return not (before == "{" and match.string[match.end() :][:1] == "}")


def find_unknown(texts: Iterable[str]) -> tuple[str, ...]:
    """Return a sorted list of the words in braces that look like placeholders but are not known placeholders."""
    braced = [text for text in texts if "{" in text]
    if not braced:
        return ()
    return tuple(sorted({word for text in braced for word in _unknown(text)}))


@functools.lru_cache(256)  # the roles of a template share their files
def _unknown(text: str) -> frozenset[str]:
    return frozenset(_ANY.findall(text)).difference(NAMES)


@functools.lru_cache(1024)
def suggest(word: str, *, with_active: bool = False) -> str:
    """Suggest the placeholder that is most similar to the unknown name `word`. Return an empty string if none is
    similar.
    """
    known = (*NAMES, "active") if with_active else NAMES
    return _OTHERWISE.get(word) or next(iter(difflib.get_close_matches(word, known, 1, 0.8)), "")


@functools.lru_cache(1024)
def suggest_for_typo(word: str) -> str:
    """Suggest a placeholder for `word`, an unknown word in braces in one of a program's files. Return an empty
    string if there is no suggestion.

    Unlike `suggest`, this function ignores words such as `{host}` that programs often use in their own templates.
    """
    return "" if word in _OTHERWISE or word in _OF_PROGRAMS else suggest(word)
