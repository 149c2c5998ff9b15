"""Formats a configuration document as YAML or JSON.

Sections and fields are written in their standard order. The names that the user has chosen, such as those of sites
and roles, stay in the order of the input.
"""

from typing import Any

import msgspec

from tiercast_core.document import model
from tiercast_core.document.compiler import source, upgrade
from tiercast_core.formats import yaml_output


def yaml_text(document: model.Document) -> str:
    """Format a document as YAML in block style, with short lists on one line."""
    return yaml_output.dump(_to_ordered_builtins(document))


def json_text(document: model.Document) -> str:
    return msgspec.json.format(msgspec.json.encode(_to_ordered_builtins(document)), indent=2).decode() + "\n"


def _to_ordered_builtins(document: model.Document) -> dict[str, Any]:
    """Convert a document to dictionaries and lists, and omit the fields that have their default values. Fields are
    in the order in which the document's types declare them.
    """
    plain: dict[str, Any] = msgspec.to_builtins(
        document if isinstance(document, source.SourceDocument) else upgrade.make_round_trippable(document)
    )
    order = list(source.SourceDocument.__struct_fields__)
    for section, before in (
        ("variables", "templates"),
        ("grants", "sites"),
        ("applications", "sites"),
        ("site_templates", "sites"),
    ):
        order.remove(section)
        order.insert(order.index(before), section)
    return {section: plain[section] for section in order if section in plain}
