"""The groups of a plan as data count every role, and hide the values of secret-looking names."""

from tests.support import builders
from tiercast_core.document.changes import diff, group_summary


def with_environment(environment):
    def change(plain):
        for role in plain["roles"].values():
            if role.get("type") == "process":
                role["params"] = {"command": ["/bin/shop"], "environment": environment}

    return builders.modify(change, builders.large(sites=2, servers=2, roles=3))


def test_identical_changes_form_one_row_without_secret_values():
    old = with_environment({"DB_PASSWORD": "old", "TAX": "19"})
    new = with_environment({"DB_PASSWORD": "new", "TAX": "7"})
    difference = diff.difference(old, new, builders.CATALOGUE)
    rows = list(group_summary.summaries(difference))
    assert sum(row.count for row in rows) == len(difference.roles) == 12
    assert {row.changes for row in rows} == {
        (
            group_summary.DisplayedValueChange("params.environment.DB_PASSWORD"),
            group_summary.DisplayedValueChange("params.environment.TAX", '"19"', '"7"'),
        )
    }
