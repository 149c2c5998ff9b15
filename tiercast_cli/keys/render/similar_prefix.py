"""Finds the prefix that a template probably means if its own prefix matches no key."""

from collections.abc import Callable

from tiercast.api import findings

ListKeys = Callable[[str, str], list[str]]
"""Returns some of the sorted keys that have a prefix and follow a given key, or nothing if there are no more."""
_PAGES = 20  # for each folder


def find(prefix: str, list_keys: ListKeys) -> str:
    """Return the absolute `prefix` with each name that does not exist replaced by the most similar one, or an empty
    string if nothing is similar.
    """
    _, root, *parts = prefix.split("/")
    folder = f"/{root}/"
    for part in filter(None, parts):
        known = _names_in(folder, list_keys)
        name = part if not known or part in known else findings.nearest(part, known)
        if not name:
            return ""
        folder += f"{name}/"
    result = folder if prefix.endswith("/") else folder.removesuffix("/")
    return result if result != prefix and list_keys(result, "") else ""


def _names_in(folder: str, list_keys: ListKeys) -> set[str]:
    """Return the names directly below a folder. The keys of a large subfolder are skipped."""
    names, after = set[str](), ""
    for _ in range(_PAGES):
        if not (keys := list_keys(folder, after)):
            break
        names.update(key.removeprefix(folder).partition("/")[0] for key in keys)
        last, slash, _ = keys[-1].removeprefix(folder).partition("/")
        after = max(keys[-1], f"{folder}{last}/\U0010ffff" if slash else "")
    return names
