"""Reads the file that `--schema` names."""

from collections.abc import Mapping
from typing import Any

from tiercast import errors
from tiercast.api import findings as config_findings
from tiercast_cli.console import session, sources
from tiercast_cli.console.output import findings
from tiercast_cli.keys.settings import settings_formats
from tiercast_core.document.key_schemas import preparation, shortening
from tiercast_core.document.reading import section_index


def read(file: str) -> Mapping[str, Any]:
    """Read and check a schema in JSON or YAML, so that an error shows a line of the user's own file."""
    texts = {one.name: one.text for one in sources.files([file])}
    warnings = section_index.check_formats(tuple(texts.items()), is_schema=True)
    parts = [part for _, _, part in section_index.parts(tuple(texts.items()))]
    for warning in warnings:
        session.current().message(f"warning: {settings_formats.describe_warning(warning)}")
    if len(parts) != 1:
        raise errors.UsageError(f"{file} must contain exactly one JSON Schema, but has {len(parts)}")
    schema, shortened = shortening.shorten(parts[0].value)
    try:
        preparation.prepare(schema)
    except preparation.InvalidSchemaError as error:
        finding = config_findings.Finding("S19", "error", error.path, error.message, error.hint)
        raise findings.InvalidError(
            (section_index.at_position(finding, parts[0].position(error.path)),), texts
        ) from None
    if shortened:
        session.current().message(f"warning: {shortened}")
    return schema
