"""The plan warns if stages or windows can switch a caller and its callee in another application at different times."""

import pytest

from tests.support import granted_teams, two_teams

pytestmark = pytest.mark.anyio


def source(port, callee, *changes):
    return two_teams.source(
        "1",
        "1",
        two_teams.settings(
            shop={"templates": {"shop": {"params": {"ready": {"tcp": port}}}}},
            signs={"templates": {"signs": {"params": {"environment": {"SHOP": f"{{port:{callee}}}"}}}}},
        ),
        *changes,
    )


@pytest.mark.parametrize(
    ("callee", "options", "warns"),
    [
        ("north-shop", two_teams.NIGHT, True),
        ("north-shop", {"stages": ("1", "rest")}, True),
        ("north-shop", {"at_once": True}, False),
        ("shop", two_teams.NIGHT, False),
    ],
)
async def test_a_gradual_change_warns_about_a_call_to_another_site(callee, options, warns):
    teams = await two_teams.Teams().open(source(9000, callee))
    code, response = await teams.apply(source(9001, callee), dry_run=True, **options)
    assert code == "", response
    assert ("(south-signs calls north-shop)" in str(response)) is warns


async def test_a_change_that_renames_the_callee_still_warns_about_a_call_to_another_site():
    def with_till(port, name):
        role = {"like": "shop", "params": {"identity": "north-till", "ready": {"tcp": port}}}
        north = {"roles": {name: role}, "structure": {"a": ["shop", "signs", name]}}
        return source(9000, f"north-{name}", {"sites": {"north": north}})

    teams = await granted_teams.Teams().open(with_till(9100, "till"))
    code, response = await teams.apply(with_till(9101, "desk"), dry_run=True, **two_teams.NIGHT)
    assert code == "", response
    assert "(south-signs calls north-till)" in str(response)


async def test_a_change_with_a_window_warns_about_a_second_instance(monkeypatch):
    monkeypatch.setattr(two_teams, "SERVERS", (*two_teams.SERVERS, "north-b"))
    params = {name: [name] for name in ("standby", "synced", "promote")} | {"standby_on": "north-b"}
    north = {"servers": {"b": "10.7.1.2"}, "roles": {"shop": {"params": params}}, "structure": {"b": []}}
    teams = await granted_teams.Teams().open(source(9000, "shop", {"sites": {"north": north}}))
    changed = source(9001, "shop", {"sites": {"north": north}})
    code, response = await teams.apply(changed, dry_run=True, **two_teams.NIGHT)
    assert code == "", response
    assert any("(north-signs calls north-shop)" in one and "standby_on" in one for one in response["warnings"])


@pytest.mark.parametrize(
    ("port", "change", "options", "warns"),
    [
        (9001, {}, {}, True),
        (9001, {}, two_teams.NIGHT, True),
        (9001, {}, {"auto_revert": True}, False),
        (9001, {"rollout": {"auto_revert": True}}, {}, False),
        (9001, {}, {"confirm_s": 60.0}, False),
        (9000, {"variables": {"region": "us"}}, {}, False),
    ],
)
async def test_a_new_port_of_a_called_program_suggests_an_automatic_revert(port, change, options, warns):
    teams = await two_teams.Teams().open(source(9000, "shop"))
    code, response = await teams.apply(source(port, "shop", change), dry_run=True, **options)
    assert code == "", response
    found = [one for one in response["warnings"] if "add --auto-revert" in one]
    assert ["north-signs calls north-shop" in one for one in found] == [True] * warns
