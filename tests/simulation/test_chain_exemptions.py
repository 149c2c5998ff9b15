"""The checker excuses only what docs/reference/limits-of-promises.md names as a limit."""

import ast
import pathlib
import re

ROOT = pathlib.Path(__file__).parents[2]


def exemptions():
    """Return the first argument of each call of `Records.excuse`."""
    files = (ROOT / "tests/simulation/chain").rglob("*.py")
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
