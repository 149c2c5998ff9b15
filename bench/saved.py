"""Reads the saved results of any benchmark. An incomplete run is marked as such wherever it is shown."""

import pathlib
from collections.abc import Iterable, Sequence
from typing import Any, BinaryIO

import msgspec

from bench import machine, measures
from bench.propagation.report import results
from tiercast import errors
from tiercast.common import decoding, redaction


class Saved(msgspec.Struct, frozen=True, kw_only=True):
    """The content of one or more result files."""

    revisions: Sequence[results.Result] = ()
    missing: Sequence[results.Missing] = ()
    figures: Sequence[measures.Measure] = ()
    partial: Sequence[str] = ()
    """One message for each incomplete run, which says how far the run got."""
    where: machine.Machine | None = None
    """The machine on which the results were measured. If the files describe several machines, this is the first."""
    machines: Sequence[tuple[str, machine.Machine]] = ()
    """The name and the machine of each file that describes one."""


def read(paths: Iterable[pathlib.Path]) -> Saved:
    """Return the content of all files together. Raises `UsageError` with the name of a file that has no results."""
    paths = list(paths)
    parts = [_part(path) for path in paths]
    return Saved(
        revisions=[result for part in parts for result in part.revisions],
        missing=[missing for part in parts for missing in part.missing],
        figures=[measure for part in parts for measure in part.figures],
        partial=[item for part in parts for item in part.partial],
        where=next((part.where for part in parts if part.where is not None), None),
        machines=[(path.name, part.where) for path, part in zip(paths, parts, strict=True) if part.where is not None],
    )


def _part(path: pathlib.Path) -> Saved:
    with path.open("rb") as file:
        return opened(file, path.stem, path.name)


def opened(file: BinaryIO, name: str, shown: str) -> Saved:
    """Read one file, which messages refer to as `shown`. Raises `UsageError` if it contains no results."""
    try:
        return of(decoding.document(file.read()).split("\n"), name)
    except (msgspec.DecodeError, errors.UsageError) as error:
        raise errors.UsageError(
            f"{shown} is not a benchmark result file: {redaction.reason(error)}",
            hint="save a benchmark's output with -o json",
        ) from error


def of(lines: Iterable[str], name: str) -> Saved:
    """Decode the content of one file. Raises the errors of `msgspec` if it is malformed."""
    revisions: list[results.Result] = []
    missing: list[results.Missing] = []
    figures: list[measures.Measure] = []
    partial: list[str] = []
    where = None
    for line in filter(str.strip, lines):
        entry = msgspec.json.decode(line, type=dict[str, Any])
        if "figure" in entry:
            figures.append(msgspec.convert(entry, measures.Measure))
        elif "convergence_ms" in entry:
            revisions.append(msgspec.convert(entry, results.Result))
        elif "missing" in entry:
            missing.append(msgspec.convert(entry, results.Missing))
        elif "partial" in entry:
            partial.append(f"{name}: {msgspec.convert(entry, results.Partial).description}")
        elif "machine" in entry:
            where = msgspec.convert(entry, machine.Machine)
    return Saved(revisions=revisions, missing=missing, figures=figures, partial=partial, where=where)
