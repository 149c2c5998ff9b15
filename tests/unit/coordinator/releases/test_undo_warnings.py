"""A plan warns of an outdated copy of the document, and of no other change."""

import copy
import json

import pytest

from tests.support import mic_world
from tiercast.api import base

pytestmark = pytest.mark.anyio

CHAIN = {
    "schema": "tiercast/2",
    "variables": {"tax": "19", "version": "1"},
    "templates": {
        "shop": {
            "type": "process",
            "params": {"command": ["/bin/shop", "{var:version}"], "environment": {"TAX": "{var:tax}"}},
        }
    },
    "site_templates": {
        "branch": {"roles": {"shop": {"like": "shop", "run_on": "all"}}, "servers": {"a": "{var:net}.11"}}
    },
    "sites": {f"b{n}": {"like": "branch", "variables": {"net": f"10.1.{n}"}} for n in (1, 2, 3, 4)},
}


def set_tax(site, tax):
    return lambda chain: chain["sites"][site]["variables"].update(tax=tax)


def set_variable(**values):
    return lambda chain: chain["variables"].update(values)


def open_branch(site):
    definition = {"like": "branch", "variables": {"net": f"10.1.{site[1:]}"}}
    return lambda chain: chain["sites"].update({site: definition})


def close_branch(site):
    return lambda chain: chain["sites"].pop(site)


def rename(site):
    def change(chain):
        kept = {"former": [site], "names": {"server": f"{site}-{{server}}"}}
        chain["sites"]["north"] = chain["sites"].pop(site) | kept

    return change


async def warnings_for(applied, planned, outdated_by=0):
    """Apply some edits one after another, and plan another on a copy that lacks the last `outdated_by` of them."""
    world, copies = mic_world.World(), [CHAIN]
    served, tree = await world.open()
    tree.connect(mic_world.FIRST)
    for edit in (lambda _chain: None, *applied):
        copies.append(copy.deepcopy(copies[-1]))
        edit(copies[-1])
        tree.ack(mic_world.FIRST)
        code, answer = await world.ask(served, base.Verb.APPLY, base.Apply(source=source(copies[-1])))
        assert code == "", answer
    wanted = copies[-1 - outdated_by]
    planned(wanted)
    _, answer = await world.ask(served, base.Verb.PLAN, base.Plan(source=source(wanted)))
    return [one["message"] for one in answer["plan"]["warnings"] if one["rule"] == "undoes"]


def source(chain):
    return base.Source(files=(base.File("chain.json", json.dumps(chain)),))


@pytest.mark.parametrize(
    ("applied", "planned"),
    [
        ([set_tax("b3", "5")], close_branch("b3")),
        ([set_tax("b2", "7"), set_tax("b3", "5")], close_branch("b3")),
        ([set_tax("b2", "7"), set_tax("b3", "5")], open_branch("b5")),
        ([set_tax("b3", "5")], rename("b3")),
        ([open_branch("b5")], rename("b5")),
        ([], close_branch("b1")),
    ],
)
async def test_a_change_of_the_current_copy_undoes_nothing(applied, planned):
    assert await warnings_for(applied, planned) == []


@pytest.mark.parametrize(
    ("applied", "planned", "place"),
    [
        ([set_tax("b3", "5")], set_variable(version="2"), "roles.b3-a-shop.params.environment"),
        ([set_tax("b3", "5")], set_tax("b2", "7"), "roles.b3-a-shop.params.environment"),
        ([set_variable(tax="20")], open_branch("b5"), "templates.shop.params.environment.TAX"),
        ([open_branch("b5")], set_variable(tax="20"), "roles.b5-a-shop"),
    ],
)
async def test_an_outdated_copy_undoes_the_last_change(applied, planned, place):
    (warning,) = await warnings_for(applied, planned, outdated_by=1)
    assert warning.startswith("the change of revision 3 by admin")
    assert place in warning
    assert "b1-a-shop" not in warning


async def test_a_hotfix_is_found_although_the_compiler_has_moved_the_common_value():
    def change_two(chain):
        set_tax("b1", "7")(chain)
        set_tax("b2", "9")(chain)

    (warning,) = await warnings_for([set_tax("b3", "5")], change_two, outdated_by=1)
    assert warning.endswith("would be undone: roles.b3-a-shop.params.environment.TAX")
