"""References of programs to other roles: `{address:redis1}` and `{port:redis1}`."""

from typing import Any

import pytest
import yaml

from nodeagent.basedrole import follower
from tests.support import builders, plans
from tiercast.api import findings
from tiercast_core import names
from tiercast_core.document import expansion, model, reading, references, topology, validation
from tiercast_core.document.changes import diff, transition
from tiercast_core.host import role_types

VALUES = {"address:redis1": "10.2.0.11", "port:redis1": "6379"}
N1, N2 = names.ServerName("n1"), names.ServerName("n2")


def document(address: str = "10.2.0.11", port: int = 6379, **web: Any) -> model.Document:
    """A program on n2 that uses a redis on n1."""
    plain = builders.written(builders.document())
    plain["servers"] |= {"n1": {"interfaces": {"lan": address}}, "n2": {"interfaces": {"lan": "10.2.0.12"}}}
    redis = {"command": ["redis-server"], "ready": {"tcp": port}}
    given = {"command": ["app", "--redis", "{address:redis1}:{port:redis1}"], **web}
    plain["roles"] |= {
        "redis1": {"type": "process", "params": redis},
        "app1": {"type": "process", "params": given},
    }
    plain["structure"]["north"] = {"n1": ["icn1", "web1", "redis1"], "n2": ["app1"]}
    return builders.document(**plain)


def params_on(made: model.Document, server: names.ServerName, role: str) -> Any:
    """The parameters with which a worker node runs the role."""
    expanded = expansion.expand(made)
    wanted = [
        wanted
        for entry in topology.nodes(expanded, server)
        for wanted in follower.desired_roles(expanded, server, entry.name)
    ]
    return next(wanted.params for wanted in wanted if wanted.name == role)


def faults(made: model.Document) -> list[findings.Finding]:
    return [one for one in validation.validate(made, role_types.load()) if one.severity == "error"]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("{address:redis1}:{port:redis1}", "10.2.0.11:6379"),
        ('{"to": {port:redis1}}', '{"to": 6379}'),
        ("{{port:redis1}} ${port:redis1} %{port:redis1}", "{{port:redis1}} ${port:redis1} %{port:redis1}"),
        ("{port:04d} {port: redis1} {address} {port:}", "{port:04d} {port: redis1} {address} {port:}"),
        ("{port:redis2}", "{port:redis2}"),
    ],
)
def test_references_that_stand_alone_in_braces_are_replaced(text: str, expected: str) -> None:
    assert references.fill({"command": [text]}, VALUES) == {"command": [expected]}


def test_references_are_replaced_in_commands_environment_and_files_alone() -> None:
    text = "{address:redis1}"
    given = {
        "command": ("a", text),
        "check": [text],
        "directory": text,
        "ready": {"exec": ["ping", text], "timeout": text},
        "environment": {"REDIS": text, text: "key"},
        "files": {
            "a": text,
            "b": {"text": text, "owner": text},
            "own": {"text": text, "placeholders": False},
        },
    }
    value = VALUES["address:redis1"]
    assert references.fill(given, VALUES) == {
        "command": ["a", value],
        "check": [value],
        "directory": text,
        "ready": {"exec": ["ping", value], "timeout": text},
        "environment": {"REDIS": value, text: "key"},
        "files": {
            "a": value,
            "b": {"text": value, "owner": text},
            "own": {"text": text, "placeholders": False},
        },
    }
    assert given["command"] == ("a", text), "the given parameters stay as they are"


def test_a_program_runs_with_the_address_and_port_that_the_document_gives_the_other_role() -> None:
    assert not faults(document())
    assert params_on(document(), N2, "app1")["command"] == ["app", "--redis", "10.2.0.11:6379"]
    ws = document(command=["curl", "https://{address:ws1}:{port:ws1}"])
    assert params_on(ws, N2, "app1")["command"] == ["curl", "https://10.1.0.11:8443"]
    http = document(files={"a": "{port:redis1}"}, command=["x"])
    assert params_on(http, N2, "app1")["files"] == {"a": "6379"}


def test_the_plan_names_the_roles_that_a_changed_address_reaches() -> None:
    live = transition.DocumentInUse(names.Version(1, 1), document(), frozenset({N1, N2}))
    plan = transition.plan([live], document(address="10.2.0.99", port=6380), role_types.load())
    (reached,) = (change for change in plan.difference.roles if change.role == "app1")
    assert reached.action is diff.RoleAction.RESTART
    text = plans.render_plan(plan)
    assert (
        'restart app1 on n2 (north): {address:redis1} "10.2.0.11" -> "10.2.0.99", {port:redis1} "6379" -> "6380"'
        in text
    )


def test_a_changed_address_in_files_alone_is_a_reload() -> None:
    given: dict[str, Any] = {"command": ["x"], "files": {"a": "{address:redis1}"}, "reload": "SIGHUP"}
    made = diff.difference(document(**given), document("10.2.0.99", **given), role_types.load())
    (reached,) = (change for change in made.roles if change.role == "app1")
    assert reached.action is diff.RoleAction.HOT


@pytest.mark.parametrize(
    ("reference", "message", "hint"),
    [
        (
            "{address:redis2}",
            "{address:redis2} stays as text, because there is no role 'redis2'",
            "did you mean 'redis1'?",
        ),
        (
            "{address:app1}",
            "{address:app1} stays as text, because it refers to the role itself",
            "write {address}",
        ),
        (
            "{port:dc1}",
            "{port:dc1} stays as text, because the document defines no port for dc1",
            "set `port` in the params of dc1",
        ),
        (
            "{port:lone}",
            "{port:lone} stays as text, because the role lone is not placed on a server",
            "place the role on a server in `structure`",
        ),
    ],
)
def test_a_reference_without_a_value_stays_text_with_a_warning_at_its_place(
    reference: str, message: str, hint: str
) -> None:
    plain = builders.written(document(environment={"A": "b", "REDIS": f"at {reference}"}))
    plain["roles"]["lone"] = {"type": "greeter", "params": {"port": 9000}}
    text = yaml.safe_dump(plain)
    checked = reading.check([reading.Source("a.yaml", text.encode())], role_types.load())
    assert checked.valid
    assert params_on(checked.document, N2, "app1")["environment"]["REDIS"] == f"at {reference}"
    (fault,) = (one for one in checked.findings if one.rule == "S08")
    assert (fault.rule, fault.message, fault.hint) == ("S08", message, hint)
    assert fault.path == ("roles", "app1", "params", "environment", "REDIS")
    assert text.split("\n")[fault.line - 1][fault.column - 1 :] == f"at {reference}"


@pytest.mark.parametrize("text", ["{port:d} {port:port} {address:string}", "{port:number}"])
def test_what_programs_write_in_such_braces_themselves_is_no_reference(text: str) -> None:
    made = document(files={"page.py": text})
    assert not faults(made)
    assert params_on(made, N2, "app1")["files"] == {"page.py": text}


def warnings(old: model.Document, new: model.Document) -> list[str]:
    live = transition.DocumentInUse(names.Version(1, 1), old, frozenset({N1, N2}))
    return [one.message for one in transition.plan([live], new, role_types.load()).warnings]


def test_a_program_with_the_old_address_in_its_text_is_named_in_the_plan() -> None:
    given = {"command": ["app", "-h", "10.2.0.11", "-p", "6379"]}
    (warned,) = warnings(document(**given), document("10.2.0.99", **given))
    assert warned == (
        "the parameters of app1 contain 10.2.0.11, where redis1 would no longer listen; "
        "write {address:redis1} instead, so that the address is updated when the role moves"
    )
    near = {"command": ["app", "110.2.0.11", "10.2.0.110", "10.2.0.11.example"]}
    assert not warnings(document(**near), document("10.2.0.99", **near))


def test_a_program_with_the_old_dns_name_in_its_text_is_named_in_the_plan() -> None:
    given = {"command": ["app", "redis://old.example:6379"]}
    (warned,) = warnings(document("old.example", **given), document("new.example", **given))
    assert "of app1 contain old.example, where redis1 would no longer listen" in warned
    near = {"command": ["app", "very-old.example", "old.example.org"]}
    assert not warnings(document("old.example", **near), document("new.example", **near))


def test_an_address_that_its_server_keeps_counts_with_the_port_of_the_moving_role() -> None:
    def moved(command: list[str]) -> list[str]:
        old = document(command=command)
        plain = builders.written(old)
        plain["structure"]["north"] = {"n1": ["icn1", "web1"], "n2": ["app1", "redis1"]}
        return warnings(old, builders.document(**plain))

    (warned,) = moved(["app", "10.2.0.11:6379"])
    assert "of app1 contain 10.2.0.11, where redis1 would no longer listen" in warned
    assert "write {address:redis1} instead, so that the address is updated when the role moves" in warned
    assert not moved(["app", "10.2.0.11:8080"])
