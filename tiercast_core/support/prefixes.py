"""Finds the prefix that keys or names share. Unlike that of paths, it may end anywhere."""

from collections.abc import Collection


def common[Text: (str, bytes)](texts: Collection[Text]) -> Text:
    """Return the longest prefix of all the texts, of which there must be at least one."""
    first, last = min(texts), max(texts)
    differences = (index for index, (one, other) in enumerate(zip(first, last, strict=False)) if one != other)
    return first[: next(differences, len(first))]
