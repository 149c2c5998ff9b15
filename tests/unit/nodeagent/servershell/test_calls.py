"""An application follows the other side of a call at its site."""

import msgspec
import pytest

from nodeagent.servershell.restarts import calls
from tests.unit.nodeagent.servershell import application_server
from tiercast_core.document import applications, expansion, model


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


def excerpt(application, port, *, signs_on="n2", site="north"):
    """Return an application's excerpt of a document in which the signs call the shop on n1 from another server."""
    plain = msgspec.json.decode(
        application_server.document(ports={"shop": port, "signs": 9001}, servers=("n1", "n2", "n3"))
    )
    plain["templates"]["signs"]["params"]["command"].append("{port:shop}")
    plain["sites"][site], plain["structure"] = plain["sites"]["north"], {"north": {"n1": ["shop"]}}
    plain["structure"].setdefault(site, {})[signs_on] = ["signs"]
    expanded = expansion.expand(msgspec.convert(plain, model.Document))
    return applications.restrict_roles(expanded, lambda role: application in {role.name, "both"})


@pytest.mark.parametrize(("follower", "leader"), [("shop", "signs"), ("signs", "shop")])
@pytest.mark.parametrize(
    ("ports", "follows"), [((81, 81), True), ((80, 81), False), ((81, 80), False), ((82, 82), False)]
)
def test_a_server_follows_only_to_a_port_on_which_the_other_server_stays(follower, leader, ports, follows):
    servers = {"shop": "n1", "signs": "n2"}
    awaited = calls.for_switch(excerpt(follower, 80), excerpt(follower, 81), servers[follower])
    reported = calls.settled_sides(*(excerpt(leader, port) for port in ports), servers[leader])
    assert list(awaited.partners) == [servers[leader]]
    assert awaited.must_follow(reported) is follows


@pytest.mark.parametrize(
    ("current", "desired"),
    [
        pytest.param(excerpt("shop", 80), excerpt("shop", 80), id="same port"),
        pytest.param(excerpt("both", 80), excerpt("both", 81), id="one application"),
        pytest.param(excerpt("shop", 80), excerpt("shop", 81, signs_on="n3"), id="the caller moves"),
        pytest.param(excerpt("shop", 80, site="south"), excerpt("shop", 81, site="south"), id="another site"),
    ],
)
def test_a_server_asks_only_about_a_new_value_of_a_call_that_stays_at_its_site(current, desired):
    assert not calls.for_switch(current, desired, "n1").partners


def site(application, port, *, signs_on, renamed="", standby=None):
    """Return an application's excerpt. `renamed` gets another name, and `standby` is a role with its second server."""
    plain = msgspec.json.decode(
        application_server.document(ports={"shop": port, "signs": 9001}, servers=("n1", "n2", "n3"))
    )
    names = {name: f"new-{name}" if name == renamed else name for name in ("shop", "signs")}
    plain["templates"]["signs"]["params"]["command"].append(f"{{port:{names['shop']}}}")
    plain["roles"] = {new: {"like": old, "params": {"identity": old}} for old, new in names.items()}
    plain["structure"] = {"north": {"n1": [names["shop"]], "n2": [], "n3": []}}
    plain["structure"]["north"][signs_on].append(names["signs"])
    if standby:
        plain["roles"][standby[0]]["params"] |= {"standby": ["standby"], "standby_on": standby[1]}
    expanded = expansion.expand(msgspec.convert(plain, model.Document))
    return applications.restrict_roles(expanded, lambda role: role.identity == application)


def follows(follower, leader, change=None, **layout):
    """Return whether an application on a server follows another one that has switched to a new port."""
    (own, own_server), (other, other_server) = follower, leader
    current = site(own, 80, **layout)
    desired, ahead = (site(name, 81, **layout, **(change or {})) for name in (own, other))
    if own_server != other_server:
        reported = calls.settled_sides(ahead, ahead, other_server)
        return calls.for_switch(current, desired, own_server).must_follow(reported)
    positions = {
        own: calls.Position(current.by_server[own_server], current, desired),
        other: calls.Position(ahead.by_server[own_server], ahead, ahead),
    }
    return calls.following_applications(positions) == {own}


@pytest.mark.parametrize("renamed", ["shop", "signs"])
@pytest.mark.parametrize("signs_on", ["n1", "n2"])
def test_either_side_follows_a_switch_that_also_renames_a_role(renamed, signs_on):
    sides = ("shop", "n1"), ("signs", signs_on)
    for follower, leader in (sides, sides[::-1]):
        assert follows(follower, leader, {"renamed": renamed}, signs_on=signs_on)


@pytest.mark.parametrize(
    ("second", "other"),
    [
        (("shop", "n3"), ("signs", "n2")),
        (("shop", "n2"), ("signs", "n2")),
        (("signs", "n3"), ("shop", "n1")),
        (("signs", "n1"), ("shop", "n1")),
    ],
)
def test_a_second_instance_follows_but_is_not_followed(second, other):
    """A coordinator older than 0.7.0 gives the second instance no window."""
    assert follows(second, other, signs_on="n2", standby=second)
    assert not follows(other, second, signs_on="n2", standby=second)
