"""Every document key and role parameter that the previous release lacks has a row in `tiercast_core.features`."""

import re

import pytest

from tests.released import formats, registry, releases, type_lines
from tiercast.api import compatibility
from tiercast_core import features, program
from tiercast_core.document import grants, model, receivers
from tiercast_core.propagation.protocol import messages

HOW_TO_ADD = "add a line to IN_DOCUMENTS in tiercast_core/features.py"
REJECTED = {"health.done"}
"""Paths that the types have but that no valid document contains."""
PARAMETERS = {
    one.name.removeprefix("parameters of "): one for one in registry.formats() if one.name.startswith("parameters of ")
}


def paths(lines):
    """The dotted path of each parameter, with `*` for the keys of a map."""
    found = (re.sub(r"<.*?>|\[\]", "", line.partition(": ")[0]).replace("{}", ".*") for line in lines)
    return {path[1:] for path in found if re.fullmatch(r"[.\w*]*\w", path) and path.startswith(".")}


def test_a_downgrade_to_the_previous_release_can_be_checked():
    assert compatibility.PREVIOUS_RELEASE == releases.PREVIOUS.version == features.RELEASES[min(features.RELEASES)]


def test_the_newest_protocol_belongs_to_this_version():
    assert max(features.RELEASES.items()) == (messages.PROTOCOL, program.VERSION)


def test_every_key_of_the_document_that_the_previous_release_lacks_is_in_the_table():
    known = releases.PREVIOUS.read("surface")["document"]["$defs"]
    missing = [
        f"{part.__name__}.{field}"
        for part in model.Struct.__subclasses__()
        for field in part.__struct_fields__
        if not part.__name__.startswith("_")
        # Receivers are stored in a label, and grants exist only in the source.
        and part.__module__ not in {receivers.__name__, grants.__name__}
        and field not in known.get(part.__name__, {}).get("properties", ())
        and field not in dict(features.newer_features("key", part.__name__, min(features.RELEASES)))
    ]
    assert not missing, HOW_TO_ADD


@pytest.mark.parametrize("role_type", PARAMETERS)
def test_every_parameter_that_the_previous_release_lacks_is_in_the_table(role_type):
    rows = features.newer_features("parameter", role_type, min(features.RELEASES))
    listed = [path for path, feature in rows if not feature.matching]
    frozen = formats.released(releases.PREVIOUS)["types"].get(PARAMETERS[role_type].name)
    if frozen is None:
        assert "command" in listed, HOW_TO_ADD
        return
    added = paths(type_lines.describe(PARAMETERS[role_type].type)) - paths(frozen["lines"]) - REJECTED
    assert not [path for path in added if not any(f"{path}.".startswith(f"{one}.") for one in listed)], HOW_TO_ADD


def test_a_row_with_a_pattern_applies_only_to_matching_values(monkeypatch):
    row = features.parameters(5, "example", "files.*", matching=r"\|urlencode")
    monkeypatch.setattr(features, "IN_DOCUMENTS", tuple(row))
    assert not list(features.newer_parameters("example", {"files": {"a": "{x}"}}, 4))
    assert list(features.newer_parameters("example", {"files": {"a": {"text": "{x|urlencode}"}}}, 4))
    assert not list(features.newer_parameters("example", {"files": {"a": "{x|urlencode}"}}, 5))
