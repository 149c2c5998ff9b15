"""Formats API responses as tables, JSON, YAML or lists of names. JSON output is the API's own response, so its
fields are stable.

Table columns are aligned with spaces. If stdout is a pipe, each row is one line, so that other tools can process
the table. If stdout is a terminal, the table is fitted to the width of the window without breaking words.
"""

import itertools
import sys
import textwrap
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import click
import msgspec

from tiercast.common import durations, wording
from tiercast_cli.console import session
from tiercast_core import names
lazy from tiercast_cli.console.output import yaml_text

GAP = "  "
EMPTY = "-"
WRAPPED_COLUMNS = 24  # a narrower column of wrapped text is hard to read
DIGEST_CHARACTERS = 12


def output_option(*forms: str) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Return a decorator that adds the option `-o`, with the given output formats as its choices. The first format
    is the default.
    """
    return click.option(
        "-o",
        "--output",
        "form",
        type=click.Choice(forms),
        default=forms[0],
        show_default=True,
        help="Output format.",
    )


def format_structured(form: str, body: bytes) -> str | None:
    """Format a JSON response body for `-o json` or `-o yaml`. Return None if `form` is any other output format."""
    if form == "json":
        return msgspec.json.format(body, indent=2).decode()
    if form == "yaml":
        return yaml_text.dump(msgspec.json.decode(body))
    return None


def print_structured(console: session.Session, form: str, body: bytes) -> bool:
    """Print a response if the format is JSON or YAML, and return whether it was printed."""
    text = format_structured(form, body)
    if text is not None:
        console.say(text)
    return text is not None


def table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> list[str]:
    """Return the lines of a table, starting with the header. Control characters are removed from the cells."""
    return [line for lines in table_rows(head, rows) for line in lines]


def table_rows(head: Sequence[str], rows: Sequence[Sequence[str]], indent: int = 0) -> Iterator[list[str]]:
    """Format a table, and yield one list of lines for the header and for each row. The table is fitted to the
    terminal's width minus `indent` columns.

    If the table is too wide, its last column is wrapped. If too little space remains for wrapping, the columns that
    do not fit are printed below their row as `name: value`.
    """
    columns = [_clean(column) for column in zip(head, *rows, strict=True)]
    widths = [max(map(len, column)) for column in columns]
    context = click.get_current_context(silent=True)
    console = context.find_object(session.Session) if context else None
    limit = console.width - indent if console and console.width else sys.maxsize
    starts = [0, *itertools.accumulate(width + len(GAP) for width in widths)]
    if starts[-1] - len(GAP) <= limit:
        template = "".join(f"%-{width}s{GAP}" for width in widths[:-1]) + "%s"
        yield from ([(template % row).rstrip()] for row in zip(*columns, strict=True))
        return
    cells, space = list(zip(*columns, strict=True)), limit - starts[-2]
    wraps = space >= WRAPPED_COLUMNS and all(len(word) <= space for row in cells for word in row[-1].split())
    column_count = len(head) if wraps else max(1, sum(end - len(GAP) <= limit for end in starts[1:]))
    for row in cells:
        last = _wrap(row[column_count - 1], limit - starts[column_count - 1])
        lines = [GAP.join([*map(str.ljust, row[: column_count - 1], widths, strict=False), last[0]])]
        lines += [" " * starts[column_count - 1] + line for line in last[1:]]
        below = [
            f"{name.lower()}: {cell}"
            for name, cell in zip(head[column_count:], row[column_count:], strict=True)
            if cell != EMPTY
        ]
        if below and row is not cells[0]:
            lines += [f"{GAP}{line}" for line in _wrap("; ".join(below), limit - len(GAP))]
        yield lines


def _clean(column: Sequence[str]) -> list[str]:
    """Prepare a header and its cells for printing."""
    name, *cells = column
    if not all(map(str.isprintable, cells)):
        cells = [session.clean(cell).replace("\n", " ") for cell in cells]
    return [name, *[cell or EMPTY for cell in cells]]


def _wrap(text: str, width: int) -> list[str]:
    if len(text) <= width:
        return [text.rstrip()]
    return textwrap.wrap(text, max(width, 1), break_long_words=False, break_on_hyphens=False) or [""]


def colour_column(console: session.Session, lines: Sequence[str], column: int) -> list[str]:
    """Colour the states in one column of a table without changing the alignment."""
    head = lines[0]
    starts = [0] + [index for index in range(2, len(head)) if head[index] != " " and head[index - 2 : index] == GAP]
    if column >= len(starts):
        return list(lines)
    start = starts[column]
    end = starts[column + 1] if column + 1 < len(starts) else None
    painted_lines = [head]
    for line in lines[1:]:
        word = "" if line.startswith(GAP) else line[start:end].rstrip()
        painted_lines.append(line[:start] + console.coloured(word) + line[start + len(word) :])
    return painted_lines


def version(value: names.Version) -> str:
    return str(value)


def short_digest(digest: str) -> str:
    return digest[:DIGEST_CHARACTERS]


def count(number: int, thing: str) -> str:
    """Format a number with its unit, as in `1 site` or `2 sites`."""
    return f"{number} {thing}" if number == 1 else f"{number} {thing}s"


def format_since(span_s: float | None) -> str:
    """Format how long a state has lasted, as in `for 5 m`."""
    return "" if span_s is None else f"for {durations.format_duration(span_s)}"


format_time = wording.format_time


def format_size(size_bytes: int) -> str:
    if size_bytes < 1024:
        return f"{size_bytes} B"
    kib = size_bytes / 1024
    return f"{kib:.1f} KiB" if kib < 1024 else f"{kib / 1024:.1f} MiB"
