"""Defines the Tiercast version that is reported to peers and users. The version must match `pyproject.toml`."""

from typing import Final

VERSION: Final = "0.14.0"
VERSION_CHARACTERS: Final = 32
"""The maximum length of the version string that a peer reports."""


def sort_key(version: str) -> list[tuple[int, str]]:
    """Order versions by their numbers, so that 0.10.0 comes after 0.9.0."""
    return [(len(part), part) for part in version.replace("+", ".").split(".")]
