"""Parses a revision number on the command line. To stay cheap to import, this module depends only on click."""

from typing import Any

import click


class Revision(click.IntRange):
    """A revision number of at least 1, written as `42` or, as in tables, `r42`."""

    def __init__(self) -> None:
        super().__init__(min=1)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:  # noqa: ANN401 click's own signature
        has_prefix = isinstance(value, str) and value[:1] == "r" and value[1:].isdecimal()
        return super().convert(value[1:] if has_prefix else value, param, ctx)
