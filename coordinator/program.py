"""The version of this program, as peers and people see it; the same as in `pyproject.toml`."""

from typing import Final

VERSION: Final = "0.3.0"
VERSION_CHARACTERS: Final = 32
"""Maximum length of a peer's version."""
