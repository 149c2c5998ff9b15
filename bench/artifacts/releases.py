"""Builds releases of the shop."""

import pathlib
import random
import shutil

from bench.artifacts import shop

_PIECE_BYTES = 16 * 1024 * 1024


def build(folder: pathlib.Path, version: str, data_bytes: int, *, seed: int = 0) -> pathlib.Path:
    """Write a release with incompressible data. The data of releases with the same seed differs only at its start."""
    folder.mkdir(exist_ok=True)
    shutil.copyfile(shop.__file__, folder / "shop.py")
    (folder / "VERSION").write_text(version, encoding="utf-8")
    noise = random.Random(seed)
    with (folder / "data.bin").open("wb") as data:
        data.write(version.encode())
        for offset in range(0, data_bytes, _PIECE_BYTES):
            data.write(noise.randbytes(min(_PIECE_BYTES, data_bytes - offset)))
    return folder
