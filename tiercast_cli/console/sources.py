"""Reads the document that a command's arguments refer to: files, a folder, standard input, a draft or a revision."""

import gc
import pathlib
import re
from collections.abc import Sequence

import msgspec

from tiercast import errors
from tiercast.common import decoding, wording
from tiercast_cli.console import session
from tiercast_cli.console.output import findings
from tiercast_core.document import reading

_DRAFT = re.compile(r"d-[0-9a-z]+", re.ASCII)
OBJECTS = 1_000_000
"""The number of allocations after which the garbage collector runs. The value is high because a large document
creates millions of objects without reference cycles, and the command exits soon anyway.
"""
NAMED = 10  # skipped files of a folder that are listed by name
_REVISION = re.compile(r"r?([1-9]\d{0,14})", re.ASCII)


class File(msgspec.Struct, frozen=True):
    name: str
    text: str


class DocumentRef(msgspec.Struct, frozen=True, omit_defaults=True):
    """The document that an API request refers to, given as files, a draft or a revision. Exactly one field is set."""

    files: tuple[File, ...] = ()
    draft: str = ""
    revision: int = 0

    @property
    def texts(self) -> dict[str, str]:
        """The text of each file, by file name. Validation errors quote their source lines from these texts."""
        return {file.name: file.text for file in self.files}


def from_arguments(words: Sequence[str], draft: str = "") -> DocumentRef:
    """Return the document that a command's arguments refer to.

    If an argument is both the name of an existing file and a valid draft ID or revision number, the file is used.
    Raises `UsageError` unless the arguments specify exactly one document, and `InvalidError` if a file is not text.
    """
    if bool(words) == bool(draft):
        raise errors.UsageError(
            "the command needs exactly one document, given as files, a draft or a revision",
            hint="name a file such as system.yaml, a draft such as d-7f3a, or a revision such as 42",
        )
    if draft:
        return DocumentRef(draft=draft)
    if len(words) == 1 and not pathlib.Path(words[0]).exists():
        if _DRAFT.fullmatch(words[0]):
            return DocumentRef(draft=words[0])
        if match := _REVISION.fullmatch(words[0]):
            return DocumentRef(revision=int(match[1]))
    return DocumentRef(files=files(words))


def files(words: Sequence[str]) -> tuple[File, ...]:
    """Read the files that a command's arguments name, and decode them as text. Raises `UsageError` if a file cannot
    be read, and `InvalidError` if a file is not text.
    """
    data = read(words)
    try:
        return tuple(File(source.name, decoding.document(source.data)) for source in data)
    except decoding.NotTextError:
        result = reading.read(data)
        raise findings.InvalidError(result.findings, result.texts) from None


def read(words: Sequence[str]) -> list[reading.Source]:
    """Read the files and folders that a command's arguments name, and return the bytes of each file. Files in a
    folder that have an unsupported extension are skipped and listed on stderr. Raises `UsageError` if no file is
    given or a file cannot be read.
    """
    if not words:
        raise errors.UsageError(
            "no file was specified", hint="specify one or more files, a folder, or - for standard input"
        )
    gc.set_threshold(OBJECTS)
    console, left_out = session.current(), list[str]()
    result = reading.files(words, console.stdin.read, left_out.append)
    if left_out:
        endings = ", ".join(sorted(reading.ENDINGS))
        console.message(
            f"note: skipped {wording.listing(sorted(left_out), NAMED)}; only files that end in {endings} are read"
        )
    return result
