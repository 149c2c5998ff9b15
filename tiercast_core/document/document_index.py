"""Indexes an encoded document, so that single sites, servers and roles can be decoded without the rest.

Each large section is kept as a sorted list of small blocks of encoded entries. An entry is decoded once, to check
its shape, and the result is discarded. The index of a new revision reuses the unchanged blocks of the previous index,
so only the changed blocks are decoded. The module is pure, and an index is immutable.

Invariant: `build` accepts exactly the documents that `model.decode` accepts, whichever previous index is given.
"""

import bisect
import itertools
import operator
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from tiercast_core import names
from tiercast_core.document import core_params, expansion, model, networks

BLOCK_BYTES = 2048
"""The smallest size of a block. A change at one site touches about one block for each role of that site."""
_SEARCH_BYTES = 16 * 1024  # how far an unchanged block may have moved and still be found
_SEARCHES = 32  # for more words than this, decoding a block is cheaper than searching it

COORDINATOR, ROUTED, ALIASED_STANDBY = "coordinator", "routed", "aliased standby"
"""The tags of a coordinator role, of a site that is not private, and of a role whose `standby_on` has an alias."""

_RAW = msgspec.json.Decoder(dict[str, msgspec.Raw])
_encode = msgspec.json.Encoder().encode
_first = operator.attrgetter("first")


def like_tag(template: str) -> str:
    """Return the tag of the roles that use a template."""
    return f"like {template}"


def group_tag(group: str) -> str:
    """Return the tag of the roles and templates that name a group."""
    return f"group {group}"


def standby_tag(server: str) -> str:
    """Return the tag of the roles and templates whose `standby_on` names a server."""
    return f"standby on {server}"


def role_tags(entry: model.Role | model.Template) -> Iterator[str]:
    """Yield the tags of a role or a template. A role's tags do not include those of its template."""
    if entry.type == core_params.MIC:
        yield COORDINATOR
    if entry.group:
        yield group_tag(entry.group)
    if isinstance(other := entry.params.get("standby_on"), str):
        yield ALIASED_STANDBY if expansion.ALIAS_MARK in other else standby_tag(other)
    if isinstance(entry, model.Role):
        yield like_tag(entry.like or "")


def _site_tags(entry: model.Site) -> tuple[str, ...]:
    return () if entry.labels.get(networks.LABEL) == networks.PRIVATE else (ROUTED,)


def _no_tags(_entry: object) -> tuple[str, ...]:
    return ()


class _Kind:
    """The decoders and the tags of one section's entries."""

    def __init__(self, entry: Any, tags: Callable[[Any], Iterable[str]] = _no_tags) -> None:  # noqa: ANN401 a type
        self.one = msgspec.json.Decoder(entry).decode
        self.many: Callable[[bytes], dict[Any, Any]] = msgspec.json.Decoder(dict[str, entry]).decode
        self.tags = tags


_KINDS = {
    "templates": _Kind(model.Template, role_tags),
    "sites": _Kind(model.Site, _site_tags),
    "servers": _Kind(model.Server),
    "roles": _Kind(model.Role, role_tags),
    "structure": _Kind(dict[str, tuple[str, ...]]),
}


class _Block(msgspec.Struct, frozen=True, gc=False):
    """Consecutive entries of a section, with the names of the first and the last."""

    first: str
    last: str
    data: bytes
    """The entries as JSON, without the surrounding braces."""
    tags: tuple[str, ...]


class _UnsortedError(Exception):
    """The names of a section are not in ascending order, so the document is not canonical."""


class Section[Name: str, Entry]:
    """One large section of a document. Every lookup decodes its result anew."""

    def __init__(self, kind: _Kind, blocks: Sequence[_Block]) -> None:
        self._kind = kind
        self.blocks = blocks

    def by_names(self, wanted: Iterable[Name]) -> dict[Name, Entry]:
        """Return the entries with these names. Unknown names are skipped."""
        result: dict[Name, Entry] = {}
        block: _Block | None = None
        raws: Mapping[str, msgspec.Raw] = {}
        for name in sorted(wanted) if self.blocks else ():
            if block is None or name > block.last:
                block = self.blocks[max(bisect.bisect_right(self.blocks, name, key=_first) - 1, 0)]
                raws = _RAW.decode(b"{%b}" % block.data)
            if name in raws:
                result[name] = self._kind.one(raws[name])
        return result

    def with_tags(self, tags: set[str]) -> Iterator[tuple[Name, Entry]]:
        """Yield the entries that have one of the tags, sorted by name."""
        entries = self._entries(block for block in self.blocks if not tags.isdisjoint(block.tags))
        return (item for item in entries if not tags.isdisjoint(self._kind.tags(item[1])))

    def containing(self, words: Collection[str]) -> Iterator[tuple[Name, Entry]]:
        """Yield at least the entries that contain one of the words as a whole string, sorted by name."""
        if len(words) > _SEARCHES:
            return self._entries(self.blocks)
        found = {
            block.first: block for encoded in map(_encode, words) for block in self.blocks if encoded in block.data
        }
        return self._entries(found[first] for first in sorted(found))

    def names(self) -> Iterator[Name]:
        """Yield the names of all entries in ascending order."""
        return (name for block in self.blocks for name in _RAW.decode(b"{%b}" % block.data))  # type: ignore[misc]  # the names of this section

    def _entries(self, blocks: Iterable[_Block]) -> Iterator[tuple[Name, Entry]]:
        return (item for block in blocks for item in self._kind.many(b"{%b}" % block.data).items())


Placement = Mapping[names.ServerName, tuple[names.RoleName, ...]]


class Index(msgspec.Struct, frozen=True):
    """A document whose large sections are still encoded."""

    settings: model.Document
    """The document without its large sections."""
    templates: Section[str, model.Template]
    sites: Section[names.SiteName, model.Site]
    servers: Section[names.ServerName, model.Server]
    roles: Section[names.RoleName, model.Role]
    structure: Section[names.SiteName, Placement]


def build(body: bytes, previous: Index | None = None) -> Index:
    """Check and index a document. `previous` is the index of a similar document, which only saves time. Raises the
    same exceptions as `model.decode`.
    """
    try:
        return _build(body, previous)
    except msgspec.DecodeError, RecursionError, _UnsortedError:
        return _build(model.canonical(model.decode(body)), None)  # an error then has its usual position


def _build(body: bytes, previous: Index | None) -> Index:
    raws = _RAW.decode(body)
    sections: dict[str, Section[Any, Any]] = {}
    for name, kind in _KINDS.items():
        known = () if previous is None else getattr(previous, name).blocks
        blocks = _blocks(kind, bytes(raws.pop(name, b"{}")), known)
        if any(one.last >= other.first for one, other in itertools.pairwise(blocks)):
            raise _UnsortedError
        sections[name] = Section(kind, blocks)
    return Index(model.decode(_encode(raws)), **sections)


def _blocks(kind: _Kind, text: bytes, known: Sequence[_Block]) -> list[_Block]:
    """Split the JSON object `text` into blocks, and reuse each of the `known` blocks that it contains.

    The bytes of a known block might also occur inside an entry. The text before them is then no complete list of
    entries, so decoding that text fails.
    """
    if not text.startswith(b"{"):
        raise msgspec.DecodeError("a section is not an object")
    result: list[_Block] = []
    done = cursor = 1  # the text before `done` is in `result`, and `cursor` is where the next block is expected
    reach = _SEARCH_BYTES
    for block in known:
        data = block.data
        if not text.startswith(data, cursor):
            start = text.find(b",%b:" % _encode(block.first), cursor - 1, cursor + reach) + 1
            cursor, reach = start or cursor, _SEARCH_BYTES + len(data)
            if not start or not text.startswith(data, start):
                continue
        end = cursor + len(data)
        if end + 1 == len(text) or text.startswith(b",", end):
            if cursor > done:
                result += _new_blocks(kind, text, done, cursor - 1)
            result.append(block)
            done = cursor = end + 1
    if done < len(text):
        result += _new_blocks(kind, text, done, len(text) - 1)
    return result


def _new_blocks(kind: _Kind, text: bytes, start: int, end: int) -> Iterator[_Block]:
    whole = b"".join((b"{", memoryview(text)[start:end], b"}"))
    if len(whole) < 2 * BLOCK_BYTES:
        yield from _block(kind, whole)
        return
    part: dict[str, msgspec.Raw] = {}
    size_bytes = 0
    for name, raw in _RAW.decode(whole).items():
        part[name] = raw
        size_bytes += len(name) + len(raw)
        if size_bytes >= BLOCK_BYTES:
            yield from _block(kind, _encode(part))
            part, size_bytes = {}, 0
    yield from _block(kind, _encode(part))


def _block(kind: _Kind, encoded: bytes) -> Iterator[_Block]:
    """Check the entries of a JSON object, and yield them as a block unless there are none."""
    if entries := kind.many(encoded):
        tags = {tag for entry in entries.values() for tag in kind.tags(entry)}
        ordered = list(entries)
        if ordered != sorted(ordered):
            raise _UnsortedError
        yield _Block(ordered[0], ordered[-1], encoded[1:-1], tuple(map(sys.intern, tags)))
