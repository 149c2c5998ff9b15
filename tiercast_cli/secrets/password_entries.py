"""Guesses which entries of a settings file are passwords. Does no I/O.

Invariant: a guess only makes `kv apply` ask. It never decides how an entry is stored.
"""

import itertools
import json
import re
from collections.abc import Iterator
from typing import Final

from tiercast.common import key_types
from tiercast_cli.keys.settings import settings_keys
from tiercast_core.formats import positions

_WORD: Final = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+")
_STRONG: Final = re.compile(r".*(password|passwd|passphrase|secret)")
_LAST: Final = re.compile(
    r"pass|pwd|pw|credentials?|salt|pepper|passwords|secrets|(db|smtp|mail|user|store|key)pass|.*token"
    r"|(api|app|access|private|secret|master|signing|encryption|crypto|auth|license|licence|client)keys?"
)
"""What the last word of a name, or its last two words together, can be."""
_ABOUT: Final = frozenset(_WORD.findall(
    """age algorithm arn attempts broker class column cost count days dir driver enabled encoder endpoint expiration
    expire expires expiry field file format header host hours id interval label len length lifetime limit location
    login manager max message min minutes mode name param parameter path pattern policy port prefix property provider
    ref regex region required reset retries rounds rule scheme seconds size store strength table timeout ttl type uri
    url user username validation version"""
))  # fmt: skip
"""After a word such as `password`, these make the entry a setting about a password."""
_PLACEHOLDER: Final = re.compile(
    r"\$\{[^{}:]+(:[-?]?|:\?[^{}]*)?\}|\$[A-Z_][A-Z0-9_]*|\{\{[^{}]*\}\}|%env\([^()]*\)%|@[a-z][\w-]*(\.[\w-]+)+@"
    r"|\$\{(sm|vault|env|file|secret|ssm):[^{}]*\}"
)
_NO_VALUE: Final = frozenset({"", "null", "(null)", "none", "nil", "~", "true", "false", "yes", "no", "on", "off"})
_QUANTITY: Final = re.compile(r"[0-9]{1,6}|[0-9.]{1,8} ?(ms|s|m|h|d)")
_LOCATION: Final = re.compile(
    r"(classpath|file):\S+|(\.{0,2}/)[\w./-]+\.[a-z0-9]{2,5}|/run/secrets/\S+|https?://[^\s@?]*"
)
_URL_PASSWORD: Final = re.compile(r"://[^\s/:]{0,256}+:(?![0-9]+(?:[/?,]|$))((?:(?!://)\S){1,1024})(?=@)")
_PARAMETER: Final = re.compile(
    r"(?i)(?:[?;&]| (?=password=))\s?(?:password|pwd|\w{0,20}secret|access_token|accountkey)=([^;&\s]+)"
)
_PRIVATE_KEY: Final = re.compile(r"-----BEGIN [A-Z ]{0,30}PRIVATE KEY")
_RANDOM: Final = re.compile(r"(?=.*[0-9])(?=.*[A-Za-z])[\w+/=:-]{16,}")
_PAIR: Final = re.compile(r"""([\w.-]{1,100})["']?\s{0,8}[:=]\s{0,8}(?=["']?([^\s"',]{1,200}))""")
_LINE_CHARACTERS: Final = 10_000  # a longer line is not searched, and counts as a password
_NESTING: Final = 4  # of a placeholder's defaults


def is_blank(text: str) -> bool:
    """Return whether a text is empty, null or only placeholders, so that it cannot be a password."""
    for _ in range(_NESTING):
        text = _PLACEHOLDER.sub("", text)
    return text.strip().lower() in _NO_VALUE


def find_passwords(name: str, text: str) -> list[str]:
    """Return what looks like a password in the text of an entry: the whole text, or a part of a URL."""
    if is_blank(text):
        return []
    embedded = (match[1] for pattern in (_URL_PASSWORD, _PARAMETER) for match in pattern.finditer(text))
    is_whole = has_private_key(text) or _has_password_name(name, text)
    return [*itertools.filterfalse(is_blank, embedded), *[text] * is_whole]


def _has_password_name(name: str, text: str) -> bool:
    """Return whether a name announces a password, and the text can be one."""
    words = [word.lower() for word in _WORD.findall(name)]
    if not words or _LOCATION.fullmatch(text):
        return False
    if _STRONG.fullmatch(words[-1]):
        return True
    if _QUANTITY.fullmatch(text) and not words[-1].endswith(("pass", "pwd", "pw")):
        return False
    if _LAST.fullmatch(words[-1]) or (words[-1].startswith("key") and _LAST.fullmatch("".join(words[-2:]))):
        return True
    is_random = _RANDOM.fullmatch(text) is not None
    if words[-1] == "key" and is_random and {"public", "publishable", "site"}.isdisjoint(words):
        return True
    for place, word in enumerate(words):
        is_announced = _STRONG.fullmatch(word) or (is_random and word in {"token", "key", "secrets"})
        if is_announced and _ABOUT.isdisjoint(words[place + 1 :]) and "public" not in words:
            return True
    return False


def has_password_in_text(name: str, text: str) -> bool:
    """Return whether the text of a key, which may be a list or a mapping as JSON, seems to have a password."""
    is_nested = key_types.classify(text) in {key_types.ARRAY, key_types.OBJECT}
    node = _to_node(json.loads(text, parse_int=str, parse_float=str) if is_nested else text)
    return any(find_passwords(own, leaf.text) for own, leaf in list_scalars(name, node))


def has_password_in_line(line: str) -> bool:
    """Return whether a line of a file, which may be invalid, seems to have a password."""
    if len(line) > _LINE_CHARACTERS or find_passwords("", line):
        return True
    return any(find_passwords(*pair) for pair in _PAIR.findall(line))


def has_private_key(text: str) -> bool:
    return _PRIVATE_KEY.search(text) is not None


def _to_node(value: object) -> settings_keys.Node:
    if isinstance(value, dict):
        value = {name: _to_node(one) for name, one in value.items()}
    elif isinstance(value, list):
        value = list(map(_to_node, value))
    return settings_keys.Node(value, "", positions.PositionNode(1, 1))


def list_scalars(name: str, node: settings_keys.Node) -> Iterator[tuple[str, settings_keys.Node]]:
    """Yield the scalars of a value with their names. In a pair of `name` and `value`, the first names the second."""
    if isinstance(node.value, dict):
        label = node.value.get("name")
        for own, below in node.value.items():
            yield from list_scalars(label.text if label and own == "value" else f"{name}/{own}", below)
    elif isinstance(node.value, list):
        for below in node.value:
            yield from list_scalars(name, below)
    else:
        yield name, node
