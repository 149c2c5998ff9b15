"""Notes in a worker process's directory how the memory limit of a program's latest run is enforced."""

import contextlib
import pathlib

from nodeagent.supervision import orphans


def _note_path(directory: pathlib.Path, role: str) -> pathlib.Path:
    return directory / orphans.RECORDS / f"{role}.memory-limit"


def read(directory: pathlib.Path, role: str) -> str:
    """Return the note, or an empty string if the program has no memory limit."""
    try:
        return _note_path(directory, role).read_text(encoding="utf-8", errors="replace")
    except OSError:
        return ""


def write(directory: pathlib.Path, role: str, text: str) -> None:
    """Replace the note. An error is ignored, because a full disk must not keep a program from starting."""
    with contextlib.suppress(OSError):
        if text != read(directory, role):
            _note_path(directory, role).parent.mkdir(mode=0o700, exist_ok=True)
            _note_path(directory, role).write_text(text, encoding="utf-8", errors="replace")
