"""The Tiercast version that peers and users see. It must match `pyproject.toml`."""

from typing import Final

VERSION: Final = "0.3.0"
VERSION_CHARACTERS: Final = 32
"""The maximum length of the version string that a peer reports."""
