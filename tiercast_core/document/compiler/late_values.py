"""Guards the values that are filled in after a file template has been rendered, such as addresses, ports and secrets.

A template sees only the placeholder of such a value, so an operation would change the placeholder instead of the
value. Unless the result is right for every possible value, the functions here record a warning, which
`template_samples` then settles. The module is pure.
"""

import contextvars
import re
from collections.abc import Callable, Mapping

import msgspec

from tiercast_core.document import secret_references
from tiercast_core.document.compiler import placeholders, template_values, template_warnings

_NETWORK = frozenset({"address", "active", "port"})
_ADDRESS_CHARACTERS = frozenset("0123456789abcdefABCDEF.:")
_NAME_PART = re.compile(r"[\w.-]+", re.ASCII)
_SECRET = secret_references.VALUE


class RenderedFileInfo(msgspec.Struct, frozen=True):
    """What the guards need to know about the file that is being rendered."""

    place: Mapping[str, str]
    """The values of `{site}`, `{server}` and `{role}`, which are already known."""
    has_placeholders: bool
    sample: Callable[[re.Match[str]], str] | None = None
    """If set, operations see these values instead of the other placeholders."""
    has_references: bool = True
    """Whether the addresses and ports of roles are filled in later, as they are in every file of a document."""
    has_dns_name: Callable[[str], bool] = lambda _role: False
    """Whether the server of a role has a DNS name as an address."""


FILE: contextvars.ContextVar[RenderedFileInfo] = contextvars.ContextVar("file")


def find_unresolved_placeholders(value: object) -> list[re.Match[str]]:
    """Return the placeholders in a text whose values the template does not know."""
    if not isinstance(value, str) or "{" not in value:
        return []
    file = FILE.get()
    return [
        match
        for match in placeholders.matches(value, placeholders.FillingComponent.COMPILER)
        if (file.has_placeholders and _is_known(match))
        or (file.has_references and match["argument"] and match["kind"] in _NETWORK)
    ]


def _is_known(match: re.Match[str]) -> bool:
    return f"{match['kind']}{':' if match['argument'] else ''}" in placeholders.known_names()


def _substitute(text: str, placeholder: Callable[[re.Match[str]], str], plain: Callable[[str], str] = str) -> str:
    pieces, end = [], 0
    for match in find_unresolved_placeholders(text):
        pieces += [plain(text[end : match.start()]), placeholder(match)]
        end = match.end()
    return "".join((*pieces, plain(text[end:])))


def fill_placement(value: object) -> object:
    """Fill in `{site}`, `{server}` and `{role}` in a text, so that an operation sees their values."""
    if not isinstance(value, str) or "{" not in value:
        return value
    file = FILE.get()
    return _substitute(
        value,
        lambda match: file.place.get(match["kind"]) or (file.sample(match) if file.sample else match[0]),
    )


def placeholder_error(operation: str, match: re.Match[str]) -> template_values.HintedError:
    """Return the error for an operation on a placeholder."""
    if match["kind"] == placeholders.VARIABLE:
        hint = f"write vars.{match['argument']} instead of the placeholder"
    elif match["kind"] == _SECRET:
        hint = "print the secret unchanged, or through one of the filters `urlencode` and `tojson`"
    else:
        hint = "print the value unchanged; to calculate with a value, define it as a variable"
    return template_values.HintedError(
        f"{operation} cannot be applied to {match[0]}, because the value is filled in only after the "
        "template has been rendered",
        hint,
    )


def _warn(operation: str, match: re.Match[str]) -> None:
    error = placeholder_error(operation, match)
    template_warnings.record(
        f"applies {operation} to the placeholder {match[0]} instead of its value, which is filled in later",
        error.hint,
        error.message or "",
    )


def warn_if_placeholder(operation: str, *values: object) -> None:
    """Record a warning if one of the values, or an item of one, contains a placeholder."""
    for value in values:
        if isinstance(value, list | tuple):
            warn_if_placeholder(operation, *value)
        for match in find_unresolved_placeholders(value):
            _warn(operation, match)


def warn_if_secret(operation: str, value: object) -> None:
    """Record a warning if a text contains the unencoded value of a secret."""
    for match in find_unresolved_placeholders(value):
        if match["kind"] == _SECRET:
            _warn(operation, match)


def is_port_placeholder(value: object) -> bool:
    """Return whether a value is nothing but the port of a role."""
    return any(match["kind"] == "port" and match[0] == value for match in find_unresolved_placeholders(value))


def check_equality(operation: str, left: object, right: object) -> None:
    """Record a warning unless the placeholders in two values have no influence on whether the values are equal."""
    if left == right:
        return
    for value, other in ((left, right), (right, left)):
        if isinstance(value, list | tuple) and isinstance(other, list | tuple) and len(value) == len(other):
            warn_if_placeholder(operation, value)
        for match in find_unresolved_placeholders(value):
            if isinstance(other, int | float) and not isinstance(other, bool):
                _warn(operation, match)
            if not isinstance(other, str) or not other or _fixed_parts_differ(str(value), other):
                continue
            lacks_digits = not find_unresolved_placeholders(other) and not any(map(str.isdigit, other))
            # Every IP address and port has a digit.
            if not (match["kind"] in _NETWORK and lacks_digits) or _may_be_dns_name(match):
                _warn(operation, match)


def _may_be_dns_name(match: re.Match[str]) -> bool:
    return match["kind"] == "address" and bool(match["argument"]) and FILE.get().has_dns_name(match["argument"])


def _fixed_parts_differ(text: str, other: str) -> bool:
    """Return whether the parts before the first and after the last placeholder already tell two texts apart."""
    matches = find_unresolved_placeholders(text)
    fits = other.startswith(text[: matches[0].start()]) and other.endswith(text[matches[-1].end() :])
    return not fits and not find_unresolved_placeholders(other)


def check_search(operation: str, text: object, sought: object) -> None:
    """Record a warning if `sought` could occur in a placeholder of `text` or in the placeholder's value."""
    warn_if_placeholder(operation, sought)
    for match in find_unresolved_placeholders(text):
        is_foreign = sought is None or (
            isinstance(sought, str)
            and not any(map(str.isdigit, sought))
            and not _ADDRESS_CHARACTERS.issuperset(sought)
            and sought not in match[0]
            and not {"{", "}"} & set(sought)
            and not (_NAME_PART.fullmatch(sought) and _may_be_dns_name(match))
        )
        if match["kind"] not in _NETWORK or not is_foreign:
            _warn(operation, match)


def check_affix(operation: str, text: str, affixes: object, *, at_end: bool) -> None:
    """Record a warning unless the text outside the placeholders decides whether `text` has a prefix or suffix."""
    warn_if_placeholder(operation, affixes)
    matches = find_unresolved_placeholders(text)
    for affix in (affixes if isinstance(affixes, tuple) else (affixes,)) if matches else ():
        known = text[matches[-1].end() :][::-1] if at_end else text[: matches[0].start()]
        sought = str(affix)[::-1] if at_end else str(affix)
        if len(sought) > len(known) and sought.startswith(known):
            _warn(operation, matches[-1 if at_end else 0])


def to_lower(text: str) -> str:
    """Convert a text to lower case. Addresses and ports need no conversion, because DNS ignores case."""
    for match in find_unresolved_placeholders(text):
        if match["kind"] not in _NETWORK:
            _warn("`lower`", match)
    return _substitute(text, lambda match: match[0], str.lower)


def url_encode(text: str, encode: Callable[[str], str]) -> str:
    """Encode a text for a URL. The server encodes the secrets in the text."""

    def placeholder(match: re.Match[str]) -> str:
        if match["kind"] == _SECRET:
            return f"{{{secret_references.IN_URL}:{match['argument']}}}"
        return _keep_placeholder("`urlencode`", match, match["kind"] in _NETWORK)

    return _substitute(text, placeholder, encode)


def mark_secrets_for_json(text: str) -> str:
    """Prepare a text for a JSON string. The server escapes the secrets in the text."""

    def placeholder(match: re.Match[str]) -> str:
        if match["kind"] == _SECRET:
            return f"{{{secret_references.IN_JSON}:{match['argument']}}}"
        if match["kind"] == placeholders.VARIABLE:
            _warn("`tojson`", match)
        return _keep_placeholder("`tojson`", match, match["kind"] != secret_references.IN_JSON)

    return _substitute(text, placeholder)


def _keep_placeholder(operation: str, match: re.Match[str], is_unchanged: bool) -> str:
    if not is_unchanged:
        raise placeholder_error(operation, match)
    return match[0]
