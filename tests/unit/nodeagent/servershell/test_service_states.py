"""The states in the list of services, from a worker process's ack to another server's list."""

import concurrent.futures
import math
import socket

import msgspec
import pytest

from coordinator import errors, role
from coordinator.client import local_socket
from coordinator.config import expansion, model, planned_services, topology
from coordinator.propagation.protocol import messages
from coordinator.support import service_messages
from nodeagent.basedrole import events
from nodeagent.servershell.services import own_services, site_services
from tests.unit.nodeagent.basedrole import test_artifact_gate as artifact_gate
from tests.unit.nodeagent.servershell import application_server

SHOP = service_messages.Service("shop", "shop", "n2", "10.2.0.12", 9000, "unknown", "north")
READY_SHOP = msgspec.structs.replace(SHOP, state="ready")
PEER = site_services.Peer("north", ("10.2.0.12",), (SHOP,))
OLD, NEW = (msgspec.structs.replace(artifact_gate.OLD, params={"port": port}) for port in (8000, 8001))


def listed_with(ack):
    """Return the state and the port of the shop after its worker process has sent this ack."""
    shell = application_server.Server(application_server.document(signs=None, declared=())).shell
    (worker,) = shell.nodes.values()
    worker.ack = ack and msgspec.structs.replace(worker.ack, roles=(ack,))
    (service,) = own_services.with_current_states(planned_services.list_for_server(shell.expanded, "n1"), [worker])
    return service.state, service.port


def started_worker(health, code):
    worker = artifact_gate.Worker()
    report = events.HealthReported("shop", role.Report(health, code))
    worker.feed(artifact_gate.configured(1, OLD), events.RoleStarted("shop"), report)
    return worker


HEALTHY_STATES = [("", "ready"), (role.DRIFT, "ready"), (role.STANDBY, "standby"), (role.DONE, "down")]


@pytest.mark.parametrize(("code", "state"), HEALTHY_STATES)
@pytest.mark.parametrize("awaits", [False, True])
def test_a_healthy_program_is_listed_as_it_runs_until_its_new_parameters_are_in_use(code, state, awaits):
    worker = started_worker(role.Health.HEALTHY, code)
    assert listed_with(worker.ack) == (state, 8000)
    worker.feed(artifact_gate.configured(2, NEW, awaits=awaits))
    assert listed_with(worker.ack) == (state, 8000)


def test_a_program_is_down_as_soon_as_it_is_being_stopped():
    worker = started_worker(role.Health.HEALTHY, "")
    worker.feed(events.Restart("shop"))
    assert listed_with(worker.ack)[0] == "down"


@pytest.mark.parametrize("health", sorted(set(role.Health) - {role.Health.HEALTHY}))
def test_a_program_that_is_not_healthy_is_down(health):
    assert listed_with(started_worker(health, "").ack)[0] == "down"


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
    assert site_services.find_peers((running, waiting), "n1") == {
        "n2": site_services.Peer("north", ("10.2.0.12", "10.2.0.22"), (SHOP,)),
        "n3": site_services.Peer("north", (), ()),
    }


@pytest.fixture
def site():
    result = site_services.SiteServices()
    result.set_peers({"n2": PEER}, 0.0)
    return result


def test_a_server_that_never_reports_is_unknown_and_is_awaited_only_once(site):
    assert not site.is_settled
    assert [site.on_failure("n2"), site.on_failure("n2"), site.is_settled] == [True, False, True]
    assert list(site.services(1.0)) == [SHOP]


def test_a_report_outlasts_its_connection_but_expires_within_six_seconds_of_the_last_message(site):
    site.on_report("n2", (READY_SHOP,), 1.0)
    assert not site.on_heartbeat("n2", 4.0)
    site.on_failure("n2")
    deadline = site.deadline(4.0)
    assert deadline < 4.0 + 6
    assert list(site.services(deadline - 0.1)) == [READY_SHOP]
    assert (list(site.services(deadline)), site.deadline(deadline)) == ([SHOP], math.inf)


def test_a_server_reports_the_roles_of_its_own_revision_but_cannot_speak_for_another_server(site):
    renamed = msgspec.structs.replace(READY_SHOP, role="till", port=9001)
    site.on_report("n2", (msgspec.structs.replace(renamed, server="n3", site="south"),), 1.0)
    site.on_report("n3", (READY_SHOP,), 1.0)
    assert list(site.services(2.0)) == [renamed]
    assert list(site.services(9.0)) == [SHOP, msgspec.structs.replace(renamed, state="unknown")]
    site.set_peers({"n2": msgspec.structs.replace(PEER, planned=())}, 9.0)
    assert list(site.services(9.0)) == []


def test_a_removed_server_leaves_the_list_at_once(site):
    site.on_report("n2", (READY_SHOP,), 1.0)
    site.set_peers({}, 2.0)
    assert list(site.services(2.0)) == []


def test_a_client_says_that_an_older_agent_must_be_upgraded(tmp_path):
    path = str(tmp_path / "view.sock")

    def reject(listener):
        with listener.accept()[0] as connection:
            connection.recv(1024)
            connection.sendall(b'{"error":"the request must be one line of JSON, such as ...","code":"usage"}\n')

    with (
        socket.create_server(path, family=socket.AF_UNIX) as listener,
        concurrent.futures.ThreadPoolExecutor() as pool,
    ):
        for request in (local_socket.services, lambda path: next(local_socket.watch_services(path))):
            pool.submit(reject, listener)
            with pytest.raises(errors.UsageError) as rejected:
                request(path)
            assert "0.7.0" in rejected.value.hint
