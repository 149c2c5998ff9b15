"""Adds the source of the package, which is outside this folder. Hatch's `force-include` would add any file there."""
# ruff: noqa: INP001 Hatch loads this file by its path

import pathlib
from typing import Any

from hatchling.builders.hooks.plugin import interface


class PackageSource(interface.BuildHookInterface[Any]):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:  # noqa: ARG002 Hatch's interface
        checkout = pathlib.Path(self.root).resolve().parent
        for pattern in ("tiercast/**/*.py", "tiercast/**/py.typed"):
            for path in sorted(checkout.glob(pattern)):
                build_data["force_include"][str(path)] = path.relative_to(checkout).as_posix()
