"""Defines the types of `tiercast_core.names` that appear in the API."""

from typing import NewType

import msgspec

ClusterId = NewType("ClusterId", str)
"""The random id of one system, created by `server init`."""


class Version(msgspec.Struct, frozen=True, order=True, array_like=True, gc=False):
    """The version of a configuration. Versions are compared first by generation and then by revision number."""

    generation: int
    revision: int

    def __str__(self) -> str:
        return f"r{self.revision}" if self.generation == 1 else f"g{self.generation}.r{self.revision}"

    def __reduce__(self) -> tuple[object, ...]:
        """Keep a pickle readable without the package `coordinator`, which gives this class its own module name."""
        return _version, (self.generation, self.revision)


def _version(generation: int, revision: int) -> Version:
    return Version(generation, revision)
