"""A document in JSON may have comments, and faulty JSON is not taken for YAML."""

import pytest

from tests.support import two_teams
from tiercast.api import base
from tiercast_core.document import reading
from tiercast_core.document.reading import application_sections, section_index
from tiercast_core.formats import format_checks, notation

DOCUMENT = """{
  "schema": "tiercast/2",
  "roles": {"a": {"type": "process", "params": {"command": [
    "ls",
    // "-l",
    "/"
  ]}}},
  "sites": {"central": {"servers": {"c1": {"address": "10.0.0.1", "roles": ["a"]}}}}
}
"""
CLEAN = DOCUMENT.replace('// "-l",', "")
FAULTY = CLEAN.replace('"sites":', '"templates": , "sites":')


def read(name, text):
    return reading.read([reading.Source(name, text.encode())])


def test_comments_do_not_change_a_document():
    found = read("system.json", DOCUMENT)
    assert (found.valid, found.findings, found.document) == (True, (), read("system.json", CLEAN).document)


def test_files_that_are_printed_as_one_stream_keep_their_meaning():
    stream = notation.join_yaml_files([("system.json", DOCUMENT), ("more.json", "variables: {url: http://x}")])
    assert section_index.content((("all.yaml", stream),)) == section_index.content(
        (("a", CLEAN), ("b", "variables: {url: http://x}"))
    )


def test_a_missing_value_is_rejected_only_in_a_json_file_that_a_user_gives():
    assert [(one.severity, one.line) for one in read("system.json", FAULTY).findings] == [("error", 8)]
    assert read("system.yaml", FAULTY).valid
    assert application_sections.declared_applications([("system.json", FAULTY)]) == frozenset()
    with pytest.raises(section_index.UnreadableError, match=r"system\.json:8"):
        section_index.check_formats((("system.json", FAULTY),))


@pytest.mark.anyio
async def test_faulty_json_that_an_earlier_release_has_stored_blocks_no_team(monkeypatch):
    def apply(shop, spare, **options):
        files = (
            base.File("chain.yaml", two_teams.source(shop, "1")),
            base.File("more.json", f'{{"variables": {{"{spare}": undefined}}}}'),
        )
        return teams.ask(base.Verb.APPLY, base.Apply(source=base.Source(files=files), **options))

    teams = await two_teams.Teams().open(two_teams.source("1", "1"))
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(format_checks, "find_json_fault", lambda _: None)
        assert (await apply("1", "spare"))[0] == ""
    await teams.run(6)
    assert (await apply("2", "other"))[0] == "invalid"
    assert (await apply("2", "other", application="shop"))[0] == "usage"
    await teams.change(two_teams.source("2", "1"), application="shop")
    assert teams.versions("shop") == "2 2"
