"""The plan and the forecast say which coordinators and site relays restart for a change of their etcd port."""

import msgspec
import pytest

from coordinator import role_types
from tests.support import branches, builders
from tiercast_core.document import expansion
from tiercast_core.document.changes import transition

pytestmark = pytest.mark.anyio


def with_params(**params_by_role):
    def change(plain):
        plain["schema"] = "tiercast/2"
        for name, params in params_by_role.items():
            plain["roles"][name]["params"] = params

    return branches.document(change=change)


@pytest.mark.parametrize(
    ("name", "params", "expected"),
    [
        ("mic1", {"etcd_port": 2379}, "hot"),
        ("mic1", {"etcd_certificates": False}, "hot"),
        ("mic1", {"port": 7411, "etcd_port": 2379}, "restart"),
        ("ica", {"etcd_port": 2479}, "hot"),
        ("ica", {"etcd_scopes": False}, "hot"),
    ],
)
def test_only_a_change_of_the_main_port_restarts_the_role(name, params, expected):
    before = with_params()
    catalogue = {**builders.CATALOGUE, "mic": role_types.MIC, "ic": role_types.IC}
    plan = transition.plan([transition.DocumentInUse(None, before)], with_params(**{name: params}), catalogue)
    assert [(change.role, change.action) for change in plan.difference.roles] == [(name, expected)]


async def test_the_forecast_shows_a_reload():
    chain = await branches.Chain().open(with_params())
    await chain.run(2)
    port = {"etcd_port": 2379}
    response = await chain.change(with_params(mic1=port, ica=port, icb=port))
    actions = {
        program["role"]: program["action"]
        for group in response["forecast"]["restarts"]
        for server in group["servers"]
        for program in server["programs"]
    }
    assert actions == {"mic1": "reload", "ica": "reload", "icb": "reload"}


async def test_the_etcd_port_of_a_coordinator_cannot_wait_for_a_window():
    chain = await branches.Chain().open(with_params())
    code, _ = await chain.apply(with_params(mic1={"etcd_port": 2379}), window="22:00-05:00")
    assert code == "refused"


@pytest.mark.parametrize(("address", "is_exposed"), [("127.0.0.1", False), ("::1", False), ("10.1.0.11", True)])
def test_a_plain_port_opens_in_place_and_draws_a_warning_unless_it_is_on_loopback(address, is_exposed):
    def document(**params):
        base = with_params(mic1={"etcd_port": 2379, **params})
        name = expansion.expand(base).roles["mic1"].server
        server = msgspec.structs.replace(base.servers[name], interfaces={"lan": address})
        return msgspec.structs.replace(base, servers={**base.servers, name: server})

    catalogue = {**builders.CATALOGUE, "mic": role_types.MIC, "ic": role_types.IC}
    plan = transition.plan([transition.DocumentInUse(None, document())], document(etcd_plain_port=2378), catalogue)
    assert [(change.role, change.action) for change in plan.difference.roles] == [("mic1", "hot")]
    assert ("`etcd_plain_port` of mic1 has no TLS" in str(plan.warnings)) == is_exposed


@pytest.mark.parametrize(
    "params",
    [
        {"etcd_plain_port": 2378},
        {"certificate": "/a.pem", "certificate_key": "/b.pem"},
        {"etcd_port": 2379, "certificate": "/a.pem"},
    ],
)
def test_parameters_that_could_have_no_effect_are_rejected(params):
    with pytest.raises(msgspec.ValidationError):
        msgspec.convert(params, role_types.MIC.params)
