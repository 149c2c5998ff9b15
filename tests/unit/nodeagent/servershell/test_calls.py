"""An application follows the other side of a call on its server."""

import msgspec
import pytest

from coordinator.config import expansion, model
from nodeagent.servershell.restarts import calls
from tests.unit.nodeagent.servershell import application_server


def position(application, *ports, change_first=lambda _plain: None):
    """Return an application between two documents, in which the signs call these ports of the shop."""
    documents = []
    for port in ports:
        plain = msgspec.json.decode(application_server.document(ports={"shop": port, "signs": 9001}))
        plain["templates"]["signs"]["params"]["command"].append("{port:shop}")
        if not documents:
            change_first(plain)
        documents.append(expansion.expand(msgspec.convert(plain, model.Document)))
    return calls.Position((documents[0].roles[application],), *documents)


@pytest.mark.parametrize(
    ("shop", "signs", "followers"),
    [
        pytest.param((81, 81), (80, 81), {"signs"}, id="the caller follows"),
        pytest.param((80, 81), (81, 81), {"shop"}, id="the callee follows"),
        pytest.param((80, 81), (80, 81), set(), id="both wait"),
        pytest.param((80, 81), (81, 80), set(), id="the other side is about to return"),
        pytest.param((81, 81), (80, 82), set(), id="the next revision has another port"),
    ],
)
def test_an_application_follows_only_to_a_port_on_which_the_other_side_stays(shop, signs, followers):
    positions = {"shop": position("shop", *shop), "signs": position("signs", *signs)}
    assert calls.following_applications(positions) == followers


def disable_signs(plain):
    plain["roles"]["signs"]["enabled"] = False


def move_signs_to_another_server(plain):
    plain["servers"]["n2"] = {"interfaces": {"lan": "10.2.0.12"}}
    plain["structure"]["north"] = {"n1": ["shop"], "n2": ["signs"]}


@pytest.mark.parametrize("earlier_state", [disable_signs, move_signs_to_another_server])
def test_a_caller_that_is_new_on_the_server_does_not_hurry_its_callee(earlier_state):
    shop = position("shop", 80, 81, change_first=earlier_state)
    assert calls.following_applications({"shop": shop, "signs": position("signs", 81, 81)}) == set()
