"""The section of one application can be exchanged in source files, however they are written."""

import json

import pytest
import yaml

from tests.support import application_documents, source_documents
from tiercast import errors
from tiercast_core.document import model, reading
from tiercast_core.document.reading import application_sections

HEAD = "# The chain\nschema: tiercast/2\n\napplications:\n"
SHOP = "  # The shop team\n  shop:\n    variables: {version: 1.10}  # not 1.1\n\n"
SIGNS = "  signs:\n    variables: {version: 1}\n"
TAIL = "\n# The branches\nsites: {}\n"
BASE = HEAD + SHOP + SIGNS + TAIL
NEW = (
    "  # The signs team\n  signs:\n    variables:\n      version: 2.50  # new\n      text: |\n        "
    "# a\n\n        b\n"
)
NEW_JSON = '{"applications": {"signs": {"variables": {"version": 2.50, "text": "# a\\n\\nb\\n"}}}}'


def files(*texts):
    return tuple((f"{number}.yaml", text) for number, text in enumerate(texts))


def test_a_section_is_replaced_added_and_removed_with_the_comments_of_both_documents():
    other = files(HEAD + NEW + "  shop: {}\n")
    assert application_sections.with_sections(files(BASE), other, ["signs", "default"]) == files(
        HEAD + SHOP + NEW + TAIL
    )
    without = application_sections.with_sections(files(BASE), files("schema: tiercast/2"), ["signs"])
    assert without == files(HEAD + SHOP + TAIL)
    assert application_sections.with_sections(files(HEAD + SHOP.rstrip() + TAIL), other, ["signs"]) == files(
        HEAD + SHOP.rstrip() + "\n" + NEW.rstrip() + TAIL
    )


BASES = {
    "block": files(BASE),
    "windows": files("\ufeff" + BASE.replace("\n", "\r\n")),
    "json": files('{"schema": "tiercast/2", "applications": {"shop": {"variables": {"a": 1.10}}, "signs": {}}}'),
    "flow": files("schema: tiercast/2\napplications: {shop: {},\n  signs: {}}\nsites: {}"),
    "flow on its own lines": files("applications: {\n  shop: {},\n  signs: {}\n}\n"),
    "without the key": files("schema: tiercast/2\n...\n"),
    "empty key": files("applications:\nschema: tiercast/2"),
    "empty map": files("applications: {}\n"),
    "empty document": files("{}"),
    "no file": (),
    "text at the end": files("variables:\n  a: |\n    b"),
    "several files": files("schema: tiercast/2\n", "applications:\n" + SHOP, "applications:\n" + SIGNS),
    "stream": files(f"schema: tiercast/2\n---\napplications:\n{SIGNS}--- {{sites: {{a: 1}}}}\n"),
    "flow in a stream": files("schema: tiercast/2\n--- {applications: {signs: {}}}\n---\nsites: {a: 1}\n"),
    "indented": files("  applications:\n        signs:\n            window: a\n  sites: {}\n"),
    "explicit key": files("applications:\n  ? signs\n  : {}\n"),
    "flat": files("templates: {a: {type: x}, b: {}}\napplications:\n  signs: {templates: [a]}\n"),
}
OTHERS = {
    "block": files("applications:\n" + NEW),
    "json": files(NEW_JSON),
    "windows": files("\ufeffapplications:\r\n" + NEW.replace("\n", "\r\n")),
    "deep": files("applications:\n" + "".join(f"    {line}" for line in NEW.splitlines(keepends=True))),
    "kept line breaks": files("applications:\n signs:\n  a: |+\n   b\n\n\nsites: {}"),
    "no last line break": files("applications:\n signs:\n  a: |\n   b\u2028c"),
    "absent": files("schema: tiercast/2"),
}


@pytest.mark.parametrize("base", BASES.values(), ids=BASES)
def test_only_the_wanted_section_changes_in_any_layout(base):
    for other in OTHERS.values():
        result = application_sections.with_sections(base, other, ["signs"])
        assert "signs" not in application_sections.changed_applications(result, other)
        assert application_sections.changed_applications(result, base) <= {"signs"}
        assert ("signs" in application_sections.declared_applications(result)) == (other is not OTHERS["absent"])


def test_a_section_in_flow_style_costs_no_comment_outside_the_applications():
    base = files(HEAD.rstrip() + " {shop: {variables: {a: 007}}, signs: {}}\n" + TAIL)
    ((_, text),) = application_sections.with_sections(base, OTHERS["block"], ["signs"])
    assert text == HEAD + "  shop:\n    variables:\n      a: 007\n" + NEW + TAIL


@pytest.mark.parametrize(
    ("other", "expected"),
    [
        (files(BASE.replace("# not 1.1", "")), set()),
        (
            files("applications:\n" + SIGNS, "sites: {}\nschema: 'tiercast/2'", "applications:\n" + SHOP),
            set(),
        ),
        (files(BASE.replace("1.10", "1.1")), {"shop"}),
        (files(BASE.replace("version: 1}", "version: true}")), {"signs"}),
        (files(BASE.replace("sites: {}", "sites: {a: {}}")), {"default"}),
        (files(HEAD + SHOP + TAIL), {"signs"}),
    ],
)
def test_only_content_counts_as_a_difference(other, expected):
    assert application_sections.changed_applications(files(BASE), other) == expected


@pytest.mark.parametrize(
    "text", ["a: 1\nb: [}", "a: 1\napplications: [signs]", "a: 1\nb: &x 1", "a: 1\na: 2", "a: 1\n\0"]
)
def test_unreadable_text_is_rejected_with_its_file_and_line(text):
    with pytest.raises(errors.UsageError, match=r"^0\.yaml:2:"):
        application_sections.with_sections(files(BASE), files(text), ["signs"])


def read(texts):
    return reading.check([reading.Source(name, text.encode()) for name, text in texts], source_documents.CATALOGUE)


def test_the_flat_form_of_a_revision_can_be_either_document():
    change = "applications: {signs: {variables: {banner: new}}}"
    old, new = application_documents.compiled(), application_documents.compiled(change)
    base, other = (files(model.canonical(one).decode()) for one in (old, new))
    result = read(application_sections.with_sections(base, other, ["signs"])).document
    assert result.templates == new.templates


def test_an_error_in_an_exchanged_section_points_into_the_uploaded_file():
    whole = application_documents.data()
    base = (("chain.yaml", yaml.safe_dump(whole)),)
    signs = json.dumps(whole["applications"]["signs"]["templates"])
    other = (("signs.yaml", f"applications:\n signs:\n  templates: {signs}\n"),)
    combined = application_sections.with_sections(base, other, ["signs"])
    (finding,) = application_sections.relocate_findings(read(combined).findings, combined, base, other, ["signs"])
    assert (finding.file, finding.line) == ("signs.yaml", 3)
    assert other[0][1].split("\n")[2][finding.column - 1 :].startswith("{var:banner}")
