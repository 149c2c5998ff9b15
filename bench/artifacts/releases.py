"""Builds releases of the sample application (`shop.py`) for the demo and the benchmarks."""

import pathlib
import random
import shutil

from bench.artifacts import shop

_PIECE_BYTES = 16 * 1024 * 1024


def build(folder: pathlib.Path, version: str, data_bytes: int, *, seed: int = 0) -> pathlib.Path:
    """Write a release of the sample application, with `data_bytes` of incompressible data. Releases with the same
    seed differ only in their version string.
    """
    folder.mkdir(exist_ok=True)
    shutil.copyfile(shop.__file__, folder / "shop.py")
    (folder / "VERSION").write_text(version, encoding="utf-8")
    noise = random.Random(seed)
    with (folder / "data.bin").open("wb") as data:
        data.write(version.encode())
        for offset in range(0, data_bytes, _PIECE_BYTES):
            data.write(noise.randbytes(min(_PIECE_BYTES, data_bytes - offset)))
    return folder
