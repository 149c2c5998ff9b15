"""Lists the keys that a program's model uses, so that the program does not confirm a change of any other key.

Invariant: the list may cover a key that the model ignores, but never lacks one that has any effect.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from tiercast.api import readers
from tiercast.common import key_shapes, limits

DEPTH: Final = 4  # a model may be recursive
_UNKNOWN: Final = "\0"  # no field has this name


def describe(
    shape: key_shapes.Shape, uses: Callable[[str], bool], variables: Iterable[tuple[str, str]] | None = None
) -> readers.UsedKeys | None:
    """Return None if any key may have an effect, or if the list would be too long for a report. For a class of
    pydantic-settings, `variables` has the variable of each field, and the beginning of those of its nested fields.
    """
    if variables is not None and not uses(_UNKNOWN):  # the patterns of such a class only ignore the case
        pairs = list(variables)
        own = sorted({name.lower() for name in (*shape.names, *(name for name, _ in pairs))})
        nested = sorted({start.lower() for _, start in pairs if start})
        found = readers.UsedKeys(names=tuple(own), prefixes=tuple(nested), ignores_case=True)
        return found if _fits((*own, *nested)) else None
    for depth in (DEPTH, 0) if _is_closed(shape, "", uses) else ():
        if _fits(_list_names(shape, "", uses, depth)):
            return readers.UsedKeys(names=tuple(_list_names(shape, "", uses, depth)))
    return None


def _is_closed(shape: key_shapes.Shape, folder: str, uses: Callable[[str], bool]) -> bool:
    """Return whether a folder's other keys than those of its fields are neither read nor rejected."""
    is_open = "array" in shape.types or any("patternProperties" in part for part in shape.parts)
    return bool(shape.names) and not (is_open or uses(folder + _UNKNOWN) or any("/" in name for name in shape.names))


def _list_names(shape: key_shapes.Shape, folder: str, uses: Callable[[str], bool], depth: int) -> Iterator[str]:
    for name in shape.names:
        child, inner = shape.child(name), f"{folder}{name}/"
        if depth and _is_closed(child, inner, uses):
            yield inner
            yield from _list_names(child, inner, uses, depth - 1)
        else:
            yield folder + name


def _fits(names: Iterable[str]) -> bool:
    size = 0
    for count, name in enumerate(names, 1):
        size += len(name)
        if size > readers.USED_CHARACTERS or count > readers.USED_NAMES or len(name) > limits.DETAIL_CHARACTERS:
            return False
    return True
