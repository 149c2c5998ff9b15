"""Files of running programs, which replace and remove some of them meanwhile: those below a directory, and those of the
processes themselves.
"""

import os
import pathlib
import stat
from collections.abc import Iterator


def below(root: pathlib.Path) -> Iterator[tuple[pathlib.Path, os.stat_result]]:
    """Everything there, the root too, with its state; what is gone again by then is passed over."""
    for folder, _, files in os.walk(root):  # passes over folders that are gone, which `rglob` does not
        for path in (pathlib.Path(folder), *(pathlib.Path(folder, name) for name in files)):
            try:
                yield path, path.lstat()
            except FileNotFoundError:
                continue


def contents(root: pathlib.Path) -> Iterator[tuple[pathlib.Path, bytes]]:
    """Each ordinary file with its bytes."""
    for path, state in below(root):
        if stat.S_ISREG(state.st_mode):
            try:
                yield path, path.read_bytes()
            except FileNotFoundError:
                continue


def open_to_others(root: pathlib.Path, *, sockets: bool = True) -> list[str]:
    """Modes and paths of what others than its owner may use; symbolic links have no mode of their own."""
    return [
        f"{stat.filemode(state.st_mode)} {path}"
        for path, state in below(root)
        if state.st_mode & 0o077 and not stat.S_ISLNK(state.st_mode) and (sockets or not stat.S_ISSOCK(state.st_mode))
    ]


def of_process(pid: int, name: str) -> bytes:
    """`cmdline` or `environ` of a process; empty where it has ended."""
    try:
        return pathlib.Path(f"/proc/{pid}/{name}").read_bytes()
    except FileNotFoundError, ProcessLookupError:
        return b""
