"""The input of a command: files (one, several, a folder, stdin), a draft, or a revision."""

import gc
import pathlib
import re
from collections.abc import Sequence

import msgspec

from coordinator import errors
from coordinator.cli import session
from coordinator.cli.output import findings as shown
from coordinator.config import reading
from coordinator.support import decoding

_DRAFT = re.compile(r"d-[0-9a-z]+", re.ASCII)
OBJECTS = 1_000_000
"""New objects before Python's garbage collector runs: a document has millions without cycles, and a command ends
soon.
"""
NAMED = 10  # skipped files of a folder that are listed by name
_REVISION = re.compile(r"r?([1-9]\d{0,14})", re.ASCII)


class File(msgspec.Struct, frozen=True):
    name: str
    text: str


class Named(msgspec.Struct, frozen=True, omit_defaults=True):
    """The source in a request to the API; exactly one field is set."""

    files: tuple[File, ...] = ()
    draft: str = ""
    revision: int = 0

    @property
    def texts(self) -> dict[str, str]:
        """By file name, to show the findings' lines."""
        return {file.name: file.text for file in self.files}


def named(words: Sequence[str], draft: str = "") -> Named:
    """Read the arguments of a command. An existing file takes precedence over a draft or revision of that name.
    Raises `UsageError`, `InvalidError`.
    """
    if bool(words) == bool(draft):
        raise errors.UsageError(
            "name files, a draft or a revision", hint="for instance system.yaml, d-7f3a or 42"
        )
    if draft:
        return Named(draft=draft)
    if len(words) == 1 and not pathlib.Path(words[0]).exists():
        if _DRAFT.fullmatch(words[0]):
            return Named(draft=words[0])
        if match := _REVISION.fullmatch(words[0]):
            return Named(revision=int(match[1]))
    return Named(files=files(words))


def files(words: Sequence[str]) -> tuple[File, ...]:
    """The texts of the files. Raises `UsageError`, `InvalidError` where one is no text."""
    data = read(words)
    try:
        return tuple(File(source.name, decoding.document(source.data)) for source in data)
    except decoding.NotTextError:
        judged = reading.read(data)
        raise shown.InvalidError(judged.findings, judged.texts) from None


def read(words: Sequence[str]) -> list[reading.Source]:
    """The bytes of the files; skipped files of a folder are listed on stderr. Raises `UsageError`."""
    if not words:
        raise errors.UsageError("name at least one file", hint="a file, several, a folder, or - for stdin")
    gc.set_threshold(OBJECTS)
    asking, left_out = session.current(), list[str]()
    result = reading.files(words, asking.stdin.read, left_out.append)
    if left_out:
        more = f" and {len(left_out) - NAMED} more" if len(left_out) > NAMED else ""
        endings = ", ".join(sorted(reading.ENDINGS))
        asking.message(
            f"note: not read: {', '.join(sorted(left_out)[:NAMED])}{more} (documents end in {endings})"
        )
    return result
