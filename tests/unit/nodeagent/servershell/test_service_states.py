"""The states in the list of services, from a worker process's ack to another server's list."""

import msgspec
import pytest

from nodeagent.basedrole import events
from nodeagent.servershell.services import own_services, site_peers
from nodeagent.supervision import machine
from tests.support import artifact_worker
from tests.unit.nodeagent.servershell import application_server
from tiercast.api import service_messages
from tiercast_core import role
from tiercast_core.document import expansion, model, planned_services, topology
from tiercast_core.propagation.protocol import messages
from tiercast_core.support import service_tracker

SHOP = service_messages.Service("shop", "shop", "n2", "10.2.0.12", 9000, "unknown", "north")
OLD, NEW = (msgspec.structs.replace(artifact_worker.OLD, params={"port": port}) for port in (8000, 8001))


def listed_with(ack, then=lambda _worker: None):
    """Return the state and the port of the shop after its worker process has sent this ack."""
    shell = application_server.Server(application_server.document(signs=None, declared=())).shell
    (worker,) = shell.nodes.values()
    worker.ack = ack and msgspec.structs.replace(worker.ack, roles=(ack,))
    then(worker)
    (service,) = own_services.with_current_states(planned_services.list_for_server(shell.expanded, "n1"), [worker])
    return service.state, service.port


def started_worker(health, code):
    worker = artifact_worker.Worker()
    report = events.HealthReported("shop", role.Report(health, code))
    worker.feed(artifact_worker.configured(1, OLD), events.RoleStarted("shop"), report)
    return worker


HEALTHY_STATES = [("", "ready"), (role.DRIFT, "ready"), (role.STANDBY, "standby"), (role.DONE, "down")]


@pytest.mark.parametrize(("code", "state"), HEALTHY_STATES)
@pytest.mark.parametrize("awaits", [False, True])
def test_a_healthy_program_is_listed_as_it_runs_until_its_new_parameters_are_in_use(code, state, awaits):
    worker = started_worker(role.Health.HEALTHY, code)
    assert listed_with(worker.ack) == (state, 8000)
    worker.feed(artifact_worker.configured(2, NEW, awaits=awaits))
    assert listed_with(worker.ack) == (state, 8000)


def test_a_program_is_down_as_soon_as_it_is_being_stopped():
    worker = started_worker(role.Health.HEALTHY, "")
    worker.feed(events.Restart("shop"))
    assert listed_with(worker.ack)[0] == "down"


@pytest.mark.parametrize("health", sorted(set(role.Health) - {role.Health.HEALTHY}))
def test_a_program_that_is_not_healthy_is_down(health):
    assert listed_with(started_worker(health, "").ack)[0] == "down"


def test_a_program_is_not_down_because_its_worker_process_has_lost_its_connection():
    ack = started_worker(role.Health.HEALTHY, "").ack
    assert listed_with(ack, lambda worker: worker.on_disconnected())[0] == "unknown"


def test_a_program_is_down_as_soon_as_its_worker_process_is_being_stopped():
    ack, stop = started_worker(role.Health.HEALTHY, "").ack, machine.SetDesired(machine.DesiredState.STOPPED)
    assert listed_with(ack, lambda worker: worker.process.handle(stop, 0.0))[0] == "down"


def test_a_program_without_a_worker_process_is_down():
    assert listed_with(None)[0] == "down"


@pytest.mark.parametrize(("code", "state"), HEALTHY_STATES)
def test_an_older_worker_process_is_listed_by_its_code_and_is_unknown_after_a_fallback(code, state):
    ready = messages.RoleAck("shop", messages.Level.READY, messages.Outcome.OK, code, health="healthy")
    assert listed_with(ready) == (state, 9000)
    fallen_back = messages.RoleAck("shop", messages.Level.ACCEPTED, messages.Outcome.FAILED, serves=True)
    assert listed_with(fallen_back)[0] == "unknown"


def expand(addresses, roles):
    plain = {
        "schema": "tiercast/1",
        "general": {"master_domain": "acme"},
        "sites": {"north": {"type": "communication"}},
        "servers": {name: {"interfaces": {"lan": address}} for name, address in addresses.items()},
        "templates": {"shop": {"type": "process", "params": {"command": ["shop"], "ready": {"tcp": 9000}}}},
        "roles": roles,
        "structure": {"north": {name: list(roles) if name == "n2" else [] for name in addresses}},
    }
    return expansion.expand(msgspec.convert(plain, model.Document))


def test_a_disabled_program_is_down_and_other_role_types_are_not_listed():
    roles = {"shop": {"like": "shop"}, "off": {"like": "shop", "enabled": False}, "relay": {"type": "ic"}}
    expanded = expand({"n2": "10.2.0.12"}, roles)
    assert planned_services.list_for_server(expanded, "n2") == (
        SHOP,
        msgspec.structs.replace(SHOP, role="off", state="down"),
    )
    assert topology.placement_of(expanded.document, "n9") is None
    assert planned_services.list_for_server(expanded, "n9") == ()


def test_peers_include_the_servers_and_addresses_of_a_revision_that_still_waits():
    running = expand({"n1": "10.2.0.11", "n2": "10.2.0.12"}, {"shop": {"like": "shop"}})
    waiting = expand({"n1": "10.2.0.11", "n2": "10.2.0.22", "n3": "auto"}, {})
    assert site_peers.find_peers((running, waiting), "n1") == {
        "n2": site_peers.Peer(("10.2.0.12", "10.2.0.22"), service_tracker.Plan("north", (SHOP,))),
        "n3": site_peers.Peer((), service_tracker.Plan("north", ())),
    }


def test_the_plan_names_the_standby_group_of_each_instance():
    params = {"command": ["db"], "standby": ["db", "{active}"]}
    roles = {name: {"type": "process", "group": "dbs", "params": params} for name in ("db1", "db2")}
    plan = planned_services.plan_for_server(
        expand({"n2": "10.2.0.12"}, roles | {"shop": {"like": "shop"}}), "n2", "north"
    )
    assert plan.groups == {"db1": "group:dbs", "db2": "group:dbs"}
