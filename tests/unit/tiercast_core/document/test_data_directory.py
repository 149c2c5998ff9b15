"""A program with `data_directory` is stateful, unless it says otherwise."""

import pytest
import yaml

from tiercast_core.document import altered, outline, reading
from tiercast_core.document.changes import transition
from tiercast_core.host import role_types

DATA = {"data_directory": "{state}/data"}


def read(server, params, **role):
    servers = {name: {"address": f"10.2.0.{n}", "labels": {"db": name}} for n, name in enumerate(("n1", "n2"), 1)}
    roles = {"db": {"type": "process", "params": {"command": ["db"], **params}, **role}}
    if server:
        servers[server]["roles"] = ["db"]
    source = {"schema": "tiercast/2", "sites": {"north": {"servers": servers, "roles": roles}}}
    result = reading.check([reading.Source("system.yaml", yaml.safe_dump(source).encode())], role_types.load())
    assert result.valid, result.findings
    return result


@pytest.mark.parametrize(
    ("before", "after", "rules"),
    [
        ({}, {}, []),
        (DATA, DATA, ["D4"]),
        (DATA, {}, ["D4"]),
        (DATA, DATA | {"stateful": False}, []),
        (DATA | {"stateful": False}, DATA | {"stateful": False}, []),
        (DATA | {"stateful": True}, DATA | {"stateful": False}, ["D4"]),
    ],
)
def test_a_program_does_not_move_without_its_data_directory(before, after, rules):
    live = [transition.DocumentInUse(None, read("n1", before).document)]
    plan = transition.plan(live, read("n2", after).document, role_types.load())
    assert [one.rule for one in plan.refusals] == rules


def test_an_older_revision_that_differs_in_the_data_directory_is_planned_separately():
    assert outline.outline(read("n1", DATA).document) != outline.outline(read("n1", {}).document)


def test_a_label_must_not_select_the_server_of_a_new_program_with_data():
    result = read("", DATA, run_on={"server_labels": {"db": "n1"}})

    def severities(*accepted):
        return [
            one.severity
            for one in altered.resolve_severities(result.findings, result.document, accepted)
            if one.rule == "S05"
        ]

    assert (severities(), severities(result.document)) == (["error"], ["warning"])
    assert not read("", DATA | {"stateful": False}, run_on={"server_labels": {"db": "n1"}}).findings
