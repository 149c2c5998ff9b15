"""An ordinary change during a migration: both documents get it, and what the migration changes stays."""

import pytest

from tests.support import builders
from tiercast_core.document import model
from tiercast_core.document.migration import merge


def system(**addresses: str) -> model.Document:
    def change(plain: builders.Any) -> None:
        for server, address in addresses.items():
            if server in plain["servers"]:
                plain["servers"][server]["interfaces"]["lan"] = address

    return builders.modify(change)


def labelled(document: model.Document) -> model.Document:
    return builders.modify(lambda plain: plain["servers"]["c1"].update(labels={"rack": "a"}), document)


ACTIVE, GOAL = system(n1="10.2.0.50"), system(n1="10.2.0.99")


@pytest.mark.parametrize("written_on", [ACTIVE, GOAL], ids=["active", "goal"])
def test_a_change_reaches_both_wherever_it_was_written(written_on: model.Document) -> None:
    made = merge.merge(ACTIVE, GOAL, system(), labelled(written_on))
    assert made == merge.MergeResult(labelled(ACTIVE), labelled(GOAL), labelled(system()))


def test_a_change_of_what_the_migration_changes_is_named() -> None:
    with pytest.raises(merge.MergeConflictError, match=r"servers\.n1\.interfaces\.lan"):
        merge.merge(ACTIVE, GOAL, system(), system(n1="10.2.0.77"))


def test_roles_that_are_added_and_taken_away_on_one_server_go_together() -> None:
    def with_role(name: str, document: model.Document) -> model.Document:
        def change(plain: builders.Any) -> None:
            plain["roles"][name] = {"type": "greeter", "params": {"port": 9000 + len(name)}}
            plain["structure"]["north"]["n1"].append(name)

        return builders.modify(change, document)

    intermediate = with_role("second", system())
    made = merge.merge(intermediate, system(), system(), with_role("web", intermediate))
    assert made.active == with_role("web", intermediate)
    assert made.goal == with_role("web", system())


def test_what_is_unchanged_on_either_side_changes_nothing() -> None:
    for new in (ACTIVE, GOAL):
        assert merge.merge(ACTIVE, GOAL, system(), new) == merge.MergeResult(ACTIVE, GOAL, system())
