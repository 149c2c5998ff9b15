"""Reads the comma-separated lists of names that selectors contain. The module is pure."""

from collections.abc import Iterable

from tiercast import errors


def split(text: str) -> tuple[str, ...]:
    """Return the distinct entries of a list, without surrounding spaces. An empty string has no entries."""
    return tuple(dict.fromkeys(entry.strip() for entry in text.split(","))) if text else ()


def passes_filter(text: str, name: str) -> bool:
    """Return whether a filter lets a name pass. An empty filter lets every name pass."""
    return text in {"", name} or name in split(text)


def join_values(selector: str, values: Iterable[str]) -> str:
    """Combine the values that a user gave for a selector into one list.

    Raises `UsageError` if a value or an entry is empty. An unset shell variable produces an empty value, which must
    not select everything.
    """
    entries: dict[str, None] = {}
    for value in values:
        if not value.strip():
            raise empty_selector_error(selector)
        if "" in split(value):
            raise errors.UsageError(
                f"{selector} has an empty entry: {value[:64]!r}",
                hint="remove the extra comma; if you used a shell variable, check that the variable is set",
            )
        entries |= dict.fromkeys(split(value))
    return ",".join(entries)


def empty_selector_error(selector: str) -> errors.UsageError:
    """Return the error for a selector that was given with an empty value."""
    return errors.UsageError(
        f"{selector} must not be empty",
        hint=f"give a value, or omit {selector}; if you used a shell variable, check that the variable is set",
    )
