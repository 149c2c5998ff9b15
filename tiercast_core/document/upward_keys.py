"""Works out which key prefixes the document's `keys.report` and `keys.outbox` give to each server. The module is pure.

A *template* is such a prefix in its absolute form, with `{site}` and `{server}` still in it. Servers and the
coordinator identify an outbox by its template, so that its entries survive the renaming of a site or a server.
"""

import re
from typing import NamedTuple

from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import model, published_keys

_PLACEHOLDERS = frozenset({"{site}", "{server}"})
_ENTRY_ID = "[0-9a-f]{16}-[0-9]{10}"


class Templates(NamedTuple):
    """The templates of one document."""

    report: tuple[str, ...] = ()
    outbox: tuple[str, ...] = ()

    @property
    def both(self) -> tuple[str, ...]:
        return self.report + self.outbox


class Owner(NamedTuple):
    """The template and the server from which a prefix was made."""

    template: str
    server: names.ServerName


def of_document(document: model.Document) -> Templates:
    keys = document.keys or model.Keys()
    return Templates(tuple(map(absolute, keys.report)), tuple(map(absolute, keys.outbox)))


def absolute(written: str) -> str:
    return published_keys.absolute_key(written).decode()


def prefix(template: str, site: names.SiteName, server: names.ServerName) -> bytes:
    """Return the prefix of one server's keys in the store."""
    return template.replace("{site}", site).replace("{server}", server).encode()


def format_key(key: bytes | str) -> str:
    """Format a key, a prefix or a template as the user writes it."""
    text = key if isinstance(key, str) else key.decode(errors="backslashreplace")
    return wording.escape_line_breaks(text.removeprefix(published_keys.ROOT.decode())[:200])


def overlap(first: str, second: str) -> bool:
    """Return whether some key could lie under both templates."""
    pairs = zip(first.split("/")[:-1], second.split("/")[:-1], strict=False)
    return all(one == other or one in _PLACEHOLDERS or other in _PLACEHOLDERS for one, other in pairs)


def covers(beginning: bytes, template: str) -> bool:
    """Return whether the prefix of some server could begin with `beginning`."""
    *whole, last = beginning.decode(errors="replace").split("/")
    parts = template.split("/")
    if len(whole) >= len(parts) or not overlap("/".join([*whole, ""]), template):
        return False
    return parts[len(whole)] in _PLACEHOLDERS or parts[len(whole)].startswith(last)


class Matcher:
    """Finds the server's prefix under which a key lies, whether or not the document lists that server."""

    def __init__(self, templates: tuple[str, ...], former: tuple[str, ...] = ()) -> None:
        """Under the `former` outboxes of earlier documents, only the keys that end in an entry's ID match."""
        entries = (rf"{_pattern(template)}(?={_ENTRY_ID}\Z)" for template in former)
        self._match = re.compile(("|".join((*entries, *map(_pattern, templates))) or "(?!)").encode()).match
        self._patterns = {one: re.compile(_pattern(one).encode()) for one in (*templates, *former)}
        self._owners: dict[bytes, Owner | None] = {}

    def owner(self, prefix: bytes) -> Owner | None:
        """Return the owner of a prefix that `matching_prefix` has returned, or None for any other prefix."""
        if prefix not in self._owners:
            self._owners[prefix] = next(
                (
                    Owner(
                        one,
                        names.ServerName(prefix.decode(errors="replace").split("/")[one.split("/").index("{server}")]),
                    )
                    for one, pattern in self._patterns.items()
                    if pattern.fullmatch(prefix)
                ),
                None,
            )
        return self._owners[prefix]

    def matching_prefix(self, key: bytes) -> bytes:
        """Return the prefix, or empty bytes if no template covers the key."""
        found = self._match(key)
        return b"" if found is None else found.group()


def _pattern(template: str) -> str:
    return "/".join("[^/]+" if part in _PLACEHOLDERS else re.escape(part) for part in template.split("/"))
