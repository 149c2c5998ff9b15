"""Works out which key prefixes a document publishes to each site, and which have a history or a schema."""

from collections.abc import Iterable, Mapping
from typing import Any

from tiercast_core import names
from tiercast_core.document import model

ROOT = b"/kv/"
SITE_TABLES = b"/kv-site-values/"
"""The prefix of the store keys that say how each site's copy of a folder differs."""


def absolute_key(name: str) -> bytes:
    """Convert a key name to its absolute form in the store. A name without a leading slash is relative to `/kv/`."""
    key = name.encode(errors="surrogateescape")
    return key if key.startswith(b"/") else ROOT + key


def drop_nested_prefixes(prefixes: Iterable[bytes]) -> tuple[bytes, ...]:
    """Return the prefixes in sorted order, omitting each prefix that starts with another one."""
    result: list[bytes] = []
    for prefix in sorted(prefixes):
        if not result or not prefix.startswith(result[-1]):
            result.append(prefix)
    return tuple(result)


def intersection(first: tuple[bytes, ...], second: tuple[bytes, ...]) -> tuple[bytes, ...]:
    """Return the prefixes of the keys that lie both under one of the `first` and under one of the `second`."""
    return drop_nested_prefixes(
        prefix for prefix in (*first, *second) if prefix.startswith(first) and prefix.startswith(second)
    )


def prefixes_for_site(document: model.Document, site: str) -> tuple[bytes, ...]:
    """Return the published key prefixes that a site receives, as absolute store keys."""
    written = document.keys.publish if document.keys else ()
    return drop_nested_prefixes(absolute_key(prefix.replace("{site}", site)) for prefix in written)


def is_published(document: model.Document, site: str, folder: str) -> bool:
    """Return whether a site receives the whole of a folder."""
    return absolute_key(folder).startswith(prefixes_for_site(document, site))


def history_prefixes(document: model.Document) -> tuple[bytes, ...]:
    """Return the prefixes of `keys.history`, as absolute store keys."""
    return drop_nested_prefixes(map(absolute_key, document.keys.history if document.keys else ()))


def schemas(document: model.Document) -> dict[bytes, Mapping[str, Any]]:
    """Return the schemas of `keys.schemas` by their prefixes, as absolute store keys."""
    return {absolute_key(prefix): schema for prefix, schema in (document.keys.schemas if document.keys else {}).items()}


def by_site(document: model.Document) -> dict[names.SiteName, tuple[bytes, ...]]:
    """Return the published key prefixes that each site receives. The result is empty if the document publishes no
    keys.
    """
    return {site: prefixes for site in document.sites if (prefixes := prefixes_for_site(document, site))}


class Matcher:
    """Finds the published prefixes that match a key. The lookup time does not depend on the number of sites."""

    def __init__(self, prefixes: Iterable[bytes]) -> None:
        self._prefixes = frozenset(prefixes)
        self._lengths = sorted({len(prefix) for prefix in self._prefixes})

    def matching_prefixes(self, key: bytes) -> list[bytes]:
        return [key[:size] for size in self._lengths if size <= len(key) and key[:size] in self._prefixes]
