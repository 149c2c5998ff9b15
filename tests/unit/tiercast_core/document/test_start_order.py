"""S08 for `start_after`: what can never start is refused, what does not start for now is a warning."""

import itertools
from typing import Any

import pytest

from tests.support import builders
from tiercast.api import findings
from tiercast_core.document import model, validation
from tiercast_core.host import role_types


def document(**after: list[Any]) -> model.Document:
    """Programs on n1, and `far1` on n2, each with its `start_after`."""
    plain = builders.written(builders.document())
    plain["servers"]["n2"] = {"interfaces": {"lan": "10.2.0.12"}}
    for name in ("db1", "app1", "log1", "far1"):
        params = {"command": ["run"], "start_after": after.get(name, [])}
        plain["roles"][name] = {"type": "process", "params": params, "enabled": name != "log1"}
    plain["structure"]["north"] = {"n1": ["icn1", "web1", "db1", "app1", "log1"], "n2": ["far1"]}
    return builders.document(**plain)


def found(**after: list[Any]) -> list[findings.Finding]:
    return [one for one in validation.validate(document(**after), role_types.load()) if one.rule == "S08"]


@pytest.mark.parametrize(
    ("after", "message"),
    [
        ({"app1": ["db2"]}, "start_after lists the role 'db2', which does not exist"),
        ({"app1": ["db1", "app1"]}, "start_after lists the role itself, so the role would never start"),
        (
            {"app1": ["db1"], "db1": ["app1"]},
            "these roles wait for each other, so none of them would start: ",
        ),
        (
            {"app1": ["db1"], "db1": ["far1"], "far1": ["app1"]},
            "these roles wait for each other, so none of them would start: ",
        ),
    ],
)
def test_an_order_in_which_a_role_never_starts_is_refused(after: dict[str, list[str]], message: str) -> None:
    (fault,) = (one for one in found(**after) if one.severity == "error")
    assert fault.message.startswith(message)
    assert fault.path[:2] == ("roles", "app1") or "none of" in message
    if "none of" in message:
        order = fault.message.removeprefix(message).split(" after ")
        assert order[0] == order[-1]
        assert all(later in after[earlier] for earlier, later in itertools.pairwise(order))


@pytest.mark.parametrize(
    ("named", "message"),
    [
        ("log1", "app1 does not start while log1 is disabled"),
        ("far1", "app1 does not start on n1 while far1 is on n2"),
    ],
)
def test_an_order_that_waits_for_a_change_is_a_warning(named: str, message: str) -> None:
    (fault,) = found(app1=["db1", named])
    assert (fault.severity, fault.message, fault.path[-1]) == ("warning", message, 1)


def test_an_order_that_works_has_no_finding() -> None:
    assert found(app1=["db1", "web1"], db1=["web1"]) == []


@pytest.mark.parametrize(
    ("params", "warned"),
    [
        ({"restart": "on-failure"}, True),
        ({"restart": "never", "ready": {"after": "5s"}}, True),
        ({"restart": "on-failure", "ready": {"done": True}}, False),
        ({"restart": "on-failure", "ready": {"tcp": 5432}}, False),
        ({}, False),
    ],
)
def test_starting_after_a_one_off_program_that_is_ready_while_it_runs_is_a_warning(params, warned) -> None:
    plain = builders.written(document(app1=["db1"]))
    plain["roles"]["db1"]["params"].update(params)
    results = validation.validate(builders.document(**plain), role_types.load())
    assert [one.severity for one in results if one.rule == "S08"] == ["warning"] * warned
