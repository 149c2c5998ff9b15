"""The generator of the chain simulation knows every key of the document and every option of a change."""

import click
import pytest

from tests.simulation.chain import vocabulary
from tiercast_cli import main
from tiercast_core.document import schema
from tiercast_core.host import role_types

SAME_SECTION = {
    "SiteServer": "Server",
    "SiteTemplate": "Site",
    "Template": "Role",
    "JobParams": "Params",
    "ProcessParams": "Params",
}
ADVICE = (
    "Add each of them to {table} in tests/simulation/chain/vocabulary.py, on a line of its own: with a tuple of values "
    "for the generator to draw, with STEP if an action uses it, or with a sentence that says why it is not simulated."
)


def unknown_keys(described):
    found = set()
    for name, definition in described["$defs"].items():
        section = SAME_SECTION.get(name.removeprefix("Source"), name.removeprefix("Source"))
        known = vocabulary.KEYS.get(section, {})
        if isinstance(known, dict):
            found |= {f"{section}.{key}" for key in definition.get("properties", {}) if key not in known}
    return sorted(found)


def test_the_generator_knows_every_key_of_the_document():
    if unknown := unknown_keys(schema.json_schema(role_types.load())):
        pytest.fail(f"The generator does not know {unknown}. {ADVICE.format(table='KEYS')}", pytrace=False)


def test_a_new_key_and_a_new_section_are_noticed():
    described = {
        "$defs": {
            "SourceSite": {"properties": {"like": {}, "unlisted": {}}},
            "New": {"properties": {"a": {}}},
        }
    }
    assert unknown_keys(described) == ["New.a", "Site.unlisted"]


@pytest.mark.parametrize("name", ["apply", "rollback"])
def test_the_generator_knows_every_option_of_a_change(name):
    command = main.root.get_command(click.Context(main.root), name)
    options = {word for one in command.params for word in one.opts if word.startswith("--")}
    assert "--window" in options
    if unknown := sorted(options - vocabulary.OPTIONS.keys()):
        pytest.fail(f"The generator does not know {unknown}. {ADVICE.format(table='OPTIONS')}", pytrace=False)
