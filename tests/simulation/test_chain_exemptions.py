"""The checker excuses only what docs/reference/limits-of-promises.md names as a limit, and counts each exemption."""

import ast
import pathlib
import re

from tests.simulation.chain import records

ROOT = pathlib.Path(__file__).parents[2]


def exemptions():
    """Return the first argument of each call of `Records.excuse`, except the one that counts believed messages."""
    files = (one for one in (ROOT / "tests/simulation/chain").rglob("*.py") if one.name != "records.py")
    nodes = (node for file in files for node in ast.walk(ast.parse(file.read_text(encoding="utf-8"))))
    calls = (node for node in nodes if isinstance(node, ast.Call))
    return {ast.literal_eval(call.args[0]) for call in calls if getattr(call.func, "attr", "") == "excuse"}


def limits_by_promise():
    """Return the limits of each promise by its ID, in lower case, on one line and without the targets of links."""
    page = (ROOT / "docs/reference/limits-of-promises.md").read_text(encoding="utf-8")
    plain = re.sub(r"\[([^\]]*)\]\([^)]*\)", r"\1", page)
    sections = (section.partition(":") for section in plain.split("\n## ")[1:])
    return {promise: " ".join(text.lower().split()) for promise, _, text in sections}


def test_every_exemption_quotes_a_limit_of_its_promise():
    texts, limits = limits_by_promise(), [one.split(": ", 1) for one in sorted(exemptions())]
    assert limits
    assert [(promise, phrase) for promise, phrase in limits if phrase.lower() not in texts[promise]] == []


def test_a_believed_message_counts_once_for_each_request():
    known = records.Records()
    request = records.Request(
        number=1, kind="apply", words=[], at=0.0, document={}, programs={}, records=known, output="this change replaces"
    )
    assert not request.option("auto-revert")
    assert not known.exemptions
    assert request.option("replace")
    assert request.option("replace")
    assert known.exemptions == {'the product\'s own message: "this change replaces"': 1}
