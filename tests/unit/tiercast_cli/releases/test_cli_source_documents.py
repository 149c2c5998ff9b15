"""`compile`, `explain`, `fmt` and `plan --offline` with `tiercast/2` documents."""

import json

import pytest

from tests.support import terminal
from tests.support.source_documents import TEXT, check_text, compiled
from tiercast_cli.console import exits, session


@pytest.fixture
def run(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "system.yaml").write_text(TEXT)
    return terminal.Terminal(tmp_path).run


@pytest.mark.parametrize("form", ["yaml", "json"])
def test_compile_prints_the_flat_document(run, form):
    output = run("compile", "system.yaml", "-o", form).out
    assert "site_templates" not in output
    assert check_text(output).document == compiled()


def test_compile_prints_nothing_for_an_invalid_document(run, tmp_path):
    (tmp_path / "system.yaml").write_text(TEXT.replace("{var:tax}", "{var:vat}"))
    result = run("compile", "system.yaml")
    assert (result.exit, result.out) == (exits.Exit.INVALID, "")
    assert "system.yaml:7:" in result.stderr


def test_fmt_keeps_the_source_and_upgrade_keeps_the_meaning(run, tmp_path):
    formatted = run("fmt", "system.yaml").out
    (tmp_path / "flat.yaml").write_text(run("compile", "system.yaml").out)
    upgraded = run("fmt", "--upgrade", "flat.yaml").out
    assert "site_templates" in formatted
    assert upgraded.startswith("schema: tiercast/2\n")
    assert check_text(formatted).document == check_text(upgraded).document == compiled()


def test_explain_names_the_line_of_each_value(run):
    lines = [" ".join(line.split()) for line in run("explain", "b002-shop1", "system.yaml").out.splitlines()]
    assert 'tax: "7" # system.yaml:17' in lines
    assert json.loads(run("explain", "b002-shop1", "system.yaml", "-o", "json").out)["role"] == "b002-shop1"
    assert "b001-shop1" in run("explain", "shop1", "system.yaml").stderr


def test_a_plan_colours_starts_stops_and_restarts(run, tmp_path):
    (tmp_path / "new.yaml").write_text(TEXT.replace("shop2", "shop3").replace('"7"', '"8"'))
    lines = run("plan", "new.yaml", "--offline", "system.yaml", colour=True).out.splitlines()
    assert max(len(session.strip_colours(line)) for line in lines) <= 80
    assert {line.split()[0] for line in lines[:-1] if not line.startswith(" ")} == {
        "\x1b[31mstop",
        "\x1b[32mstart",
        "\x1b[33mrestart",
    }
