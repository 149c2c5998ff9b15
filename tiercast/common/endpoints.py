"""Parses addresses and URLs as users type them: `10.1.0.11:7401`, `[fd00::11]:7401`,
`https://tiercast.example:8443`.

This module replaces `urlsplit`, because Python releases differ in which input makes `urlsplit` raise an exception.
No function here raises: an invalid address yields None, and the caller reports it.
"""

import ipaddress
import re

import msgspec

_URL = re.compile(r"([A-Za-z][A-Za-z0-9+.-]*)://([^/?#]*)(.*)", re.DOTALL)
_USER = re.compile(r"//.*@", re.DOTALL)
_BRACKETED = re.compile(r"\[([^][]*)\](?::(.*))?", re.DOTALL)
_OCTETS = frozenset(map(str, range(256)))
_LABEL = re.compile(r"[A-Za-z0-9_](?:[A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?")
_NAME_CHARACTERS = 253
_IPV4_PARTS = 4


class Endpoint(msgspec.Struct, frozen=True):
    """A host and one of its ports."""

    host: str
    """A host name or an IP address. An IPv6 address has no brackets."""
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def parse(text: str, default_port: int | None = None) -> Endpoint | None:
    """Parse `host:port`. The port is required unless `default_port` is given."""
    bracketed = _BRACKETED.fullmatch(text)
    host, port = (bracketed[1], bracketed[2]) if bracketed else (text.partition(":")[::2])
    number = _port(port) if port else default_port
    if number is None or not (is_address(host) and ":" in host if bracketed else is_host(host)):
        return None
    return Endpoint(host, number)


def split_url(text: str) -> tuple[str, str, str]:
    """Split a URL into its lower-case scheme, its host part and the rest. All three are empty if the text is not
    a URL.
    """
    match = _URL.fullmatch(text.strip())
    return (match[1].lower(), match[2], match[3]) if match else ("", "", "")


def redact_url(url: str, length: int = 80) -> str:
    """Return the start of a URL for use in a message, with any user name and password removed."""
    return repr(_USER.sub("//...@", url)[:length])


def is_address(text: str) -> bool:
    """Return whether the text is an IP address. An IPv6 address must not have brackets."""
    parts = text.split(".")
    if len(parts) == _IPV4_PARTS and _OCTETS.issuperset(parts):  # spares a command the import of `ipaddress`
        return True
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True


def is_host(text: str) -> bool:
    """Return whether the text is an IPv4 address or a valid host name."""
    labels = text.removesuffix(".").split(".")
    if len(labels) == _IPV4_PARTS and labels[-1].isdecimal():
        return is_address(text)
    try:
        ascii_name = text if text.isascii() else text.encode("idna").decode("ascii")
    except UnicodeError:
        return False
    name = ascii_name.removesuffix(".")
    return len(name) <= _NAME_CHARACTERS and all(_LABEL.fullmatch(label) for label in name.split("."))


def _port(text: str) -> int | None:
    number = int(text) if text.isascii() and text.isdecimal() and len(text) < 6 else 0
    return number if 0 < number < 65536 else None
