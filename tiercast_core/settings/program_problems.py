"""Passes a problem from a program, such as `kv render --watch`, to the worker process that supervises it.

Each reporter keeps one small file below the role's state directory for as long as its problem lasts. The program can
write that directory, so the worker process follows no link there and reads only a limited amount.
"""

import contextlib
import hashlib
import itertools
import os
import pathlib
import re

from tiercast.common import limits
from tiercast_core.host import safe_files

STATE_VARIABLE = "TIERCAST_STATE"
REJECTION_LINE = re.compile(r"(.*) rejects revision (\d{1,19}) of the settings in (/.*/)")
"""The format in which the clients of every release record a rejection. It must not be reworded."""
_FOLDER = "files/.problems"
_COMPARED = 16
_REJECTION = "files/.rejection"  # outside the folder, which the program must be able to create and write


def report(state: pathlib.Path, reporter: str, problem: str) -> None:
    """Record a problem or, if it is empty, that the reporter has none. Raises `OSError` on failure."""
    path = state / _FOLDER / hashlib.sha256(os.fsencode(reporter)).hexdigest()[:16]
    if not problem:
        safe_files.remove(path, state)
        return
    with safe_files.open_folder(path.parent, state, create=True) as folder:
        folder.replace(path.name, problem.encode(errors="replace"), durable=False)


def report_rejection(state: pathlib.Path, problem: str) -> None:
    """Like `report`, for the server agent, to which the program has acknowledged its settings."""
    if problem:
        safe_files.replace(state / _REJECTION, state, problem.encode(errors="replace"), durable=False)
    else:
        safe_files.remove(state / _REJECTION, state)


def read(state: pathlib.Path) -> str:
    """Return the first line of one of the current problems, or an empty string. A bare rejection comes last, because
    `kv render` also reports its cause.
    """
    if own := read_several(state, _COMPARED):
        return min(own, key=lambda line: (bool(REJECTION_LINE.match(line)), line))
    with contextlib.suppress(OSError):
        return _first_line(safe_files.read(state / _REJECTION, state, limits.DETAIL_CHARACTERS))
    return ""


def _first_line(data: bytes) -> str:
    return data.decode(errors="ignore").partition("\n")[0]


def read_several(state: pathlib.Path, limit: int) -> list[str]:
    """Return the first line of each current problem, up to a number of them."""
    lines = []
    with contextlib.suppress(OSError), safe_files.open_folder(state / _FOLDER, state) as folder:
        for name in itertools.islice(filter(str.isalnum, folder.names()), limit):  # the others are still being written
            with folder.open_file(name) as file:
                lines.append(_first_line(file.read(limits.DETAIL_CHARACTERS)))
    return lines


def clear(state: pathlib.Path) -> None:
    """Forget the problems of a program that is no longer running."""
    with contextlib.suppress(OSError):
        safe_files.remove_tree(state / _FOLDER, state)
        report_rejection(state, "")
