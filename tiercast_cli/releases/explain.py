"""Defines `tiercast explain`, which shows the final values of a role and the source lines that they come from."""

from collections.abc import Iterator, Sequence

import click
import msgspec

from tiercast.api import base
from tiercast.common import redaction
from tiercast.connection import api_client
from tiercast_cli.console import completion, exits, options, session, sources
from tiercast_cli.console.output import findings, printing
from tiercast_cli.releases import defaults
from tiercast_core.document import reading
from tiercast_core.document.changes import text_rendering
from tiercast_core.document.reading import explanation
from tiercast_core.formats import notation

_COMMENT_COLUMN = 52


@click.command(epilog=options.examples("tiercast explain b002-shop1", "tiercast explain b002-shop1 chain.yaml"))
@click.argument("role", shell_complete=completion.roles)
@click.argument("files", nargs=-1, metavar="[FILES]...")
@options.system
@printing.output_option("table", "json", "yaml")
def explain(role: str, files: tuple[str, ...], form: str) -> int:
    """Show every final value of a role, with the file and line that it comes from.

    Without FILES, the command explains the role in the active revision. Placeholders that the server fills in, such as
    {files} and {address}, are shown as written.
    """
    console = session.current()
    traced = defaults.compile_traced(console, sources.read(files) if files else _active_files(console), None)
    if traced.reading.document is None:
        raise findings.InvalidError(traced.reading.findings, traced.reading.texts)
    result = explanation.explain_role(traced, role)
    structured = printing.format_structured(form, msgspec.json.encode(result))
    console.say("\n".join(_lines(result)) if structured is None else structured)
    return exits.Exit.OK


def _active_files(console: session.Session) -> list[reading.Source]:
    response = console.client().call(api_client.Ask(path=f"{api_client.CFG}/revisions/active/document"))
    return [reading.Source(file.name, file.text.encode()) for file in response.as_(base.Shown).files]


def _lines(result: explanation.Explanation) -> Iterator[str]:
    yield from _section(f"role {result.role}", result.values)
    yield from _section("variables", result.variables)
    yield from _section("references", result.references)


def _section(heading: str, values: Sequence[explanation.Value]) -> Iterator[str]:
    if values:
        yield heading
    for item in values:
        multiline = isinstance(item.value, str) and "\n" in item.value
        line = redaction.mask_line(f"  {item.name}: {'|' if multiline else _format_flow_value(item.value)}")
        origin = f"{item.file}:{item.line}" if item.file else "default"
        yield text_rendering.escape_invisible(f"{line.ljust(_COMMENT_COLUMN)}  # {origin}")
        for text in item.value.removesuffix("\n").split("\n") if multiline else ():
            yield f"    {text_rendering.escape_invisible(redaction.mask_line(text))}"


def _format_flow_value(value: object) -> str:
    if isinstance(value, list):
        return f"[{', '.join(map(_format_flow_value, value))}]"
    return notation.flow_item(value) if isinstance(value, str) else msgspec.json.encode(value).decode()
