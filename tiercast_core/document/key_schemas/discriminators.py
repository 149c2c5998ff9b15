"""Finds the unions in an owned folder that lack their *tag*, the property that `discriminator` names.

JSON Schema treats `discriminator` as an annotation, and pydantic does not require a tag that has a default. A program
nevertheless cannot read the union without it. Folders have been accepted in that state, so only a write that introduces
the fault is rejected.
"""

from collections.abc import Iterator, Mapping

from tiercast.api import findings
from tiercast.common import key_shapes, key_tree, wording
from tiercast_core.document import upward_keys
from tiercast_core.document.key_schemas import checking, owned_rules


def missing(checker: checking.Checker, values: Mapping[bytes, bytes]) -> dict[checking.Problem, bytes]:
    """Return each union that lacks its tag, with the key or the folder that holds it. `values` may have any keys."""
    start = len(checker.prefix)
    inside = ((key[start:], value) for key, value in values.items() if key.startswith(checker.prefix))
    texts = {name.decode(errors="replace"): value.decode(errors="replace") for name, value in inside}
    try:
        document = next(key_shapes.readings(texts, checker.shape, True))
    except key_tree.ShapeError:  # the check of the whole folder reports it
        return {}
    found = {}
    for path, tag in _search(document, checker.shape, ()) if texts else ():
        names = ["/".join(map(str, path[:depth])) for depth in range(1, len(path) + 1)]
        depth = next((depth for depth, name in enumerate(names, 1) if name in texts), 0)
        key = checker.prefix + (names[depth - 1] if depth else "".join(f"{part}/" for part in path)).encode()
        sentence = (
            f"expected a value for {wording.shorten(tag, 200)!r}, which selects the alternative (rule `discriminator`)"
        )
        found[
            checking.Problem(upward_keys.format_key(key), owned_rules.at(path[depth:] if depth else (), sentence))
        ] = key
    return found


def _search(value: object, shape: key_shapes.Shape, path: findings.Path) -> Iterator[tuple[findings.Path, str]]:
    if not shape.parts or shape.is_secret:
        return
    if isinstance(value, list):
        for index, item in enumerate(value):
            yield from _search(item, shape.item(index), (*path, index))
    elif isinstance(value, dict):
        shape = shape.narrow(value)
        if tag := shape.missing_tag(value):
            yield path, tag
        for name, item in value.items():
            if isinstance(item, dict | list):
                yield from _search(item, shape.child(name), (*path, name))


def compare(
    old: checking.Checker | None, stored: Mapping[bytes, bytes], new: checking.Checker, result: Mapping[bytes, bytes]
) -> tuple[list[checking.Problem], list[checking.Problem]]:
    """Return the faults that a change of a folder's keys and schema introduces, and those that it keeps."""
    before, after = missing(old, stored) if old else {}, missing(new, result)
    return [one for one in after if one not in before], [one for one in after if one in before]
