"""The released versions. Each has a folder, named after its commit, with everything that was frozen for it."""

import json
import pathlib
from typing import Any, NamedTuple

from tests.released import records

HERE = pathlib.Path(__file__).resolve().parent


class Release(NamedTuple):
    version: str
    commit: str

    @property
    def folder(self) -> pathlib.Path:
        return HERE / self.commit

    def record_path(self, name: str) -> pathlib.Path:
        return self.folder / f"{name}{records.SUFFIX}"

    def record_names(self) -> list[str]:
        return sorted(path.name.removesuffix(records.SUFFIX) for path in self.folder.glob(f"*{records.SUFFIX}"))

    def read(self, name: str) -> Any:
        """Return the decoded content of a record."""
        return json.loads(records.read(self.record_path(name)))

    def __str__(self) -> str:
        return self.version


V0_1 = Release("0.1.0", "648c739")
V0_2 = Release("0.2.0", "60150e8")
V0_3 = Release("0.3.0", "f9959760")
V0_4 = Release("0.4.0", "d010e697")
V0_5 = Release("0.5.0", "bbdc6e63")
V0_6 = Release("0.6.0", "2146d816")
V0_7 = Release("0.7.0", "c0b4f0ea")
V0_8 = Release("0.8.0", "f31644ed")
V0_9 = Release("0.9.0", "923036f6")
V0_10 = Release("0.10.0", "7179ef11")
V0_11 = Release("0.11.0", "94ae21e7")
V0_12 = Release("0.12.0", "e35a91b0")
V0_13 = Release("0.13.0", "e07d6b62")
ALL = (V0_1, V0_2, V0_3, V0_4, V0_5, V0_6, V0_7, V0_8, V0_9, V0_10, V0_11, V0_12, V0_13)
PREVIOUS = ALL[-1]
"""The release whose documented commands, routes and Python names must keep working."""
