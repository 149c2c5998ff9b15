"""The plan warns if stages or windows can switch a caller and its callee in another application at different times."""

import pytest

from tests.support import two_teams

pytestmark = pytest.mark.anyio


def source(port, callee):
    return two_teams.source(
        "1",
        "1",
        two_teams.settings(
            shop={"templates": {"shop": {"params": {"ready": {"tcp": port}}}}},
            signs={"templates": {"signs": {"params": {"environment": {"SHOP": f"{{port:{callee}}}"}}}}},
        ),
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
