"""Prints the result of `tiercast kv get` page by page, so that the command's memory does not grow with the values."""

import itertools
from collections.abc import Iterable
from typing import Any

import msgspec

from tiercast.api import kv
from tiercast.common import wording
from tiercast.connection import key_requests
from tiercast_cli.console import session
from tiercast_cli.console.output import printing
from tiercast_cli.keys.settings import kv_schemas

SHOWN_CHARACTERS = 60  # longest value shown in a table

Pages = Iterable[tuple[kv.Ranged, bytes]]
"""The pages of a read, each with its raw response body."""


def print_names(console: session.Session, pages: Pages) -> None:
    for page, _body in pages:
        if page.items:
            console.say("\n".join(wording.escape_line_breaks(item.name) for item in page.items))


def print_values(console: session.Session, pages: Pages, *, alone: bool) -> None:
    for page, _body in pages:
        for item in page.items:
            console.data(item.data, alone=alone)


def print_table(console: session.Session, pages: Pages, schemas: kv_schemas.Schemas) -> None:
    rows = [_row(item, schemas) for page, _body in pages for item in page.items]
    lines = printing.table_rows(("KEY", "VALUE", "REVISION", "VERSION", "LEASE"), rows)
    console.say_coloured(itertools.chain.from_iterable(lines))


def format_value(pair: kv.Pair, schemas: kv_schemas.Schemas) -> str:
    """Format a value for a table."""
    if schemas.has_secrets and schemas.hides(key_requests.key_bytes(pair)):
        return kv_schemas.HIDDEN
    value = pair.data.decode("utf-8", "backslashreplace") if pair.encoding else pair.value
    return value if len(value) <= SHOWN_CHARACTERS else f"{value[:SHOWN_CHARACTERS]}… ({len(pair.data)} bytes)"


def _row(item: kv.Item, schemas: kv_schemas.Schemas) -> tuple[str, ...]:
    return (
        wording.escape_line_breaks(item.name),
        format_value(item, schemas),
        str(item.mod_revision),
        str(item.version),
        str(item.lease or ""),
    )


def print_structured(console: session.Session, pages: Pages, form: str) -> None:
    """Print all pages as one JSON or YAML object. The last item is held back, because its ending depends on what
    follows.
    """
    head: dict[str, Any] = {}
    tail: dict[str, Any] = {}
    reporters: dict[str, kv.Reporter] = {}
    held: list[object] = []
    is_open = False
    for page, body in pages:
        fields = msgspec.json.decode(body, type=dict[str, Any])
        fields.pop("types", None)  # the hidden keys
        position = list(fields).index("items")
        head = head or dict(list(fields.items())[:position])
        reporters |= {one.server: one for one in page.reporters or ()}
        tail |= dict(list(fields.items())[position + 1 :]) | (
            {"reporters": list(reporters.values())} if reporters else {}
        )
        *ready, last = [*held, *fields["items"]] or [None]
        held = [] if last is None else [last]
        if ready:
            console.say(_format_list_fragment(form, {} if is_open else head, ready, None, is_open=is_open))
            is_open = True
    console.say(_format_list_fragment(form, {} if is_open else head, held, tail, is_open=is_open))


def _format_list_fragment(
    form: str, head: dict[str, Any], items: list[object], tail: dict[str, Any] | None, *, is_open: bool
) -> str:
    """Format some items. If `is_open`, the list has already begun. Without a `tail`, it continues."""
    text = printing.format_structured(form, msgspec.json.encode({**head, "items": items, **(tail or {})})) or ""
    if is_open:
        text = text.partition("[\n" if form == "json" else "\n")[2]
    if tail is None and form == "json":
        text = text.removesuffix("\n  ]\n}") + ","
    return text
