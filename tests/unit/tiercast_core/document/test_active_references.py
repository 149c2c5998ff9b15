"""`{address:redis1}` where redis1 takes turns with others: what each program gets, by which instance is active."""

import pathlib

import pytest

from nodeagent.supervision import active_state
from tests.support import builders, plans
from tests.support.redis_pair import REDIS, SECOND, document
from tiercast_core import names
from tiercast_core.document import active_references, expansion, model, public_addresses, replica_sets, standby
from tiercast_core.document.changes import diff


def words(made: model.Document, role: str, active: active_references.Active) -> list[str]:
    expanded = expansion.expand(made)
    placed = active_references.resolve(expanded, expanded.roles[names.RoleName(role)], active)
    return list(placed.running_params["command"][1:])


@pytest.mark.parametrize(
    ("active", "uses"),
    [
        ({}, "10.2.0.11:6379"),
        (SECOND, "10.2.0.12:6380"),
        ({"group:other": SECOND["group:cache"]}, "10.2.0.11:6379"),
        ({"group:cache": standby.Instance(names.ServerName("n9"), names.RoleName("redis2"))}, "10.2.0.11:6379"),
    ],
)  # fmt: skip
def test_a_program_uses_the_instance_that_is_active(active: active_references.Active, uses: str) -> None:
    assert words(document(), "app1", active) == [uses, "10.2.0.11"]


def test_the_document_says_where_that_instance_is() -> None:
    assert words(document("10.2.0.99"), "app1", SECOND)[0] == "10.2.0.99:6380"


@pytest.mark.parametrize(
    ("section", "name", "edit", "changes"),
    [
        ("servers", "n2", {"interfaces": {"lan": "10.2.0.99"}}, [("{address:redis1}", "10.2.0.12", "10.2.0.99")]),
        (
            "servers",
            "n2",
            {"labels": {public_addresses.LABEL: "db.example"}},
            [("{address:redis1}", "10.2.0.12", "db.example")],
        ),
        ("roles", "redis2", {"params": {**REDIS, "ready": {"tcp": 7000}}}, [("{port:redis1}", "6380", "7000")]),
        ("roles", "redis2", {"params": {**REDIS, "ready": {"tcp": 6380}}}, []),
    ],
)
def test_a_new_endpoint_of_an_instance_affects_a_program_that_names_another_instance(section, name, edit, changes):
    plain = builders.written(document())
    plain[section][name] |= edit
    old, new = map(expansion.expand, (document(), builders.document(**plain)))
    difference = diff.compare_expanded(old, new, {})
    found = [change for one in difference.roles if one.role == "app1" for change in one.changes]
    assert found == [diff.Change(*one) for one in changes]
    assert [role for role, _ in replica_sets.changing_roles(old, new, "c1")] == ["app1"] * len(changes)
    assert plans.apply_difference(difference, diff.running_roles(old)) == diff.running_roles(new)


def test_the_instances_refer_to_each_other_as_they_are_written() -> None:
    assert words(document(), "redis2", SECOND) == ["10.2.0.11:6379"]


def test_only_servers_with_such_programs_are_notified() -> None:
    assert active_references.by_server(expansion.expand(document())) == {"c1": {"group:cache", "redis1", "web1"}}


def test_a_server_stores_the_notice_and_uses_the_document_if_that_is_damaged(
    tmp_path: pathlib.Path,
) -> None:
    assert active_state.read_followed(tmp_path) == {}
    active_state.write_active_instances(tmp_path, SECOND)
    assert active_state.read_followed(tmp_path) == SECOND
    (tmp_path / active_state.FOLLOWED).write_bytes(b"{")
    assert active_state.read_followed(tmp_path) == {}


@pytest.mark.parametrize("group", ["cache", None], ids=["its group stays", "without a group"])
def test_the_last_instance_of_a_set_gets_a_lease_without_an_end(group: str | None) -> None:
    plain = builders.written(document())
    plain["structure"]["north"]["n2"].remove("redis2")
    del plain["roles"]["redis2"]
    plain["roles"]["redis1"]["group"] = group
    expanded = expansion.expand(builders.document(**plain))
    assert not standby.groups(expanded)
    left = standby.remaining_group(expanded, "group:cache", names.RoleName("redis1"))
    assert left is not None
    assert ([one.role for one in left.instances], left.lease_s) == (["redis1"], 0.0)
