"""Lets the documents of Spring override each other as they do in Spring. The module is pure.

Spring knows a property by its name without nesting, case, dashes and underscores, and takes a whole list from the last
document that has any of its entries.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Final

from tiercast_cli.keys.settings import settings_keys

_INDEX: Final = re.compile(r"\[[0-9]+\]")
_PART: Final = re.compile(r"\[([^\[\]]*)\]|([^.\[]+)")
_Path = tuple[str, ...]


def drop_overridden(documents: Sequence[settings_keys.Node]) -> list[settings_keys.Node]:
    """Remove the values that a later document replaces under another name, such as `hosts[1]` before `hosts[0]`."""
    result, properties, paths = [], set[_Path](), set[_Path]()

    def keep(node: settings_keys.Node, path: _Path) -> settings_keys.Node | None:
        if not _is_mapping(node):
            return node if path in paths or _to_property(path) not in properties else None
        kept = {name: own for name, below in node.value.items() if (own := keep(below, (*path, name))) is not None}
        return node._replace(value=kept) if kept or not path else None

    for number, document in reversed(list(enumerate(documents))):
        result.append((keep(document, ()) if properties else None) or document)
        for path in _list_values(document, ()) if number else ():
            paths.add(path)
            properties.add(_to_property(path))
    return result[::-1]


def _is_mapping(node: settings_keys.Node) -> bool:
    return isinstance(node.value, dict) and bool(node.value)


def _list_values(node: settings_keys.Node, path: _Path) -> Iterator[_Path]:
    if _is_mapping(node):
        for name, below in node.value.items():
            yield from _list_values(below, (*path, name))
    elif not (node.mark.tag or isinstance(node.value, dict)):
        yield path


def _to_property(path: _Path) -> _Path:
    """Return the parts of a value's name, or of the name of the list that it belongs to. Brackets keep a spelling."""
    name = _INDEX.split(".".join(path), maxsplit=1)[0]
    return tuple(exact or loose.lower().replace("-", "").replace("_", "") for exact, loose in _PART.findall(name))
