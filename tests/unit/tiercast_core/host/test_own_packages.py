"""A command or role type of the user's own package takes precedence over a built-in one of a later release."""

import importlib.metadata
import sys

import click
import pytest

from nodeagent.roles import job_type
from tests.support import builders, feature_rows
from tiercast_cli import main
from tiercast_cli.console import session
from tiercast_core.document import expansion, validation
from tiercast_core.document.rules import versions
from tiercast_core.host import role_types

SOURCE = """
import click, msgspec
from nodeagent.roles import greeter_type
@click.command()
def own():
    print("own command")
TYPE = msgspec.structs.replace(greeter_type.TYPE, name="job")
"""
POINTS = """
[tiercast.commands]
jobs = acme:own
user = acme:own
example = acme:own
status = acme:own
[tiercast.server]
promote = acme:own
import = acme:own
[nodeagent.roles]
job = acme:TYPE
"""


@pytest.fixture(autouse=True)
def package(tmp_path, monkeypatch):
    info = tmp_path / "acme-1.0.dist-info"
    info.mkdir()
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: acme\nVersion: 1.0\n")
    (info / "entry_points.txt").write_text(POINTS)
    (tmp_path / "acme.py").write_text(SOURCE)
    monkeypatch.syspath_prepend(tmp_path)
    yield
    sys.modules.pop("acme", None)


@pytest.mark.parametrize("words", ["jobs", "user", "example", "server promote", "server import"])
def test_the_own_command_runs_and_a_warning_leads_to_the_built_in_one(words, capsys):
    *group, name = words.split()
    assert main.run([*group, name], session.here()) == 0
    printed = capsys.readouterr()
    assert (printed.out, f"builtin:{name}" in printed.err) == ("own command\n", True)
    assert main.run([*group, f"builtin:{name}", "--help"], session.here()) == 0
    printed = capsys.readouterr()
    assert (len(printed.out.splitlines()) > 5, printed.err) == (True, "")


def test_a_command_of_the_first_release_cannot_be_replaced():
    context = click.Context(main.root)
    assert main.root.get_command(context, "status").name == "status"
    assert {"jobs", "builtin:jobs", "status"} <= set(main.root.list_commands(context))


@pytest.mark.parametrize("step", [1, -1])
@pytest.mark.usefixtures("example_features")
def test_the_own_role_type_keeps_its_name_whatever_the_order_of_the_packages(step):
    catalogue = role_types.load_from(list(importlib.metadata.entry_points(group="nodeagent.roles"))[::step])

    def change(plain):
        plain["roles"]["mine"] = {"type": "job", "params": {"port": 9000}}
        plain["roles"]["report"] = {"type": "builtin:job", "params": {"command": ["/bin/report"]}}
        plain["structure"]["north"]["n1"] += ["mine", "report"]

    document = builders.modify(change)
    findings = [one for one in validation.validate(document, catalogue) if one.path[1] in {"mine", "report"}]
    assert [(one.severity, one.path[1], "builtin:job" in one.hint) for one in findings] == [("warning", "mine", True)]
    assert [
        use.role.name for use in versions.newer_feature_uses(expansion.expand(document), catalogue, feature_rows.OLD)
    ] == ["report"]


def test_a_server_without_the_package_can_run_the_built_in_type_under_both_names():
    catalogue = role_types.with_builtin_job({"job": job_type.TYPE})
    assert catalogue == {"job": job_type.TYPE, "builtin:job": job_type.TYPE}
