"""Every ceiling of the key-value service is in the manual, has a metric, and opens a problem before it is reached."""

import types

import anyio
import pytest

from coordinator.api.etcd import listener
from coordinator.ic import port_usage
from coordinator.keys import limit_usage
from coordinator.keyspace import site_quota
from coordinator.runtime.roles import direct_listener
from coordinator.runtime.store import control_socket
from coordinator.status.problems import of_sites, of_system
from nodeagent.servershell.monitoring import role_metrics
from tests.support import conditions, direct_world
from tests.tidy import tree
from tiercast.api import backlog, base, frames, kv
from tiercast.common import limits, settings
from tiercast_core.propagation.outbox import receiving

pytestmark = pytest.mark.integration
MIB = 1024 * 1024
CEILINGS = [
    ("KV_QUOTA_BYTES", "kv", "kv_size_bytes", "", "quota"),
    ("KV_KEYS", "kv", "kv_keys", "", "keys"),
    ("KV_OWNED_FOLDERS", "kv", "kv_usage", "owned_folders", "owned-folders"),
    ("KV_WATCHES", "kv", "account_usage", "watches", "watches"),
    ("KV_LEASES", "kv", "account_usage", "leases", "leases"),
    ("WAITING_REQUESTS", "kv", "account_usage", "waiting_requests", "waiting-requests"),
    ("KV_REPEATABLE", "kv", "account_usage", "idempotency_records", "idempotency-records"),
    ("KV_ETCD_ACCOUNT_STREAMS", "kv", "account_usage", "etcd_streams", "etcd-streams"),
    ("KV_REQUESTS_BURST", "kv", "token_usage", "burst_requests", "token-burst-requests"),
    ("KV_REQUESTS_PER_S", "kv", "token_usage", "burst_requests", "token-burst-requests"),
    ("PUBLISHED_KEYS", "published-keys", "site_usage", "published_keys", "site-published-keys"),
    ("PUBLISHED_BYTES", "published-keys", "site_usage", "published_bytes", "site-published-bytes"),
    ("KV_DIRECT_CONNECTIONS", "kv", "direct_port_usage", "connections", "direct-port-connections"),
    ("KV_ETCD_PORT_BYTES", "kv", "direct_port_usage", "response_bytes", "direct-port-response-bytes"),
    ("KV_ETCD_CONNECTIONS", "etcd", "etcd_port_usage", "connections", "etcd-port-connections"),
    ("KV_ETCD_STREAMS", "etcd", "etcd_port_usage", "calls", "etcd-port-calls"),
    ("KV_ETCD_PORT_BYTES", "etcd", "etcd_port_usage", "request_bytes", "etcd-port-request-bytes"),
    ("KV_ETCD_PORT_BYTES", "etcd", "etcd_port_usage", "response_bytes", "etcd-port-response-bytes"),
    ("UPWARD_TOTAL_BYTES", "../how-to/outbox", "server_keys_usage", "bytes", "server-keys-bytes"),
    (
        "UPWARD_PREFIX_BYTES",
        "../how-to/outbox",
        "server_keys_usage",
        "prefix_bytes",
        "server-keys-prefix-bytes",
    ),
]
"""The name in `limits`, the reference page, the metric with its resource, and the problem."""
DERIVED = {"UPWARD_TOTAL_BYTES": receiving.TOTAL_BYTES, "UPWARD_PREFIX_BYTES": receiving.prefix_limit(0, 1)}
OTHER_LIMITS = {
    "the size of one request, response or document": "KV_TXN_BYTES KV_TXN_OPERATIONS KV_PAGE_KEYS KV_PAGE_BYTES "
    "KV_TXN_CONDITIONS KV_TXN_PARTS KV_TXN_MARKERS KV_SCHEMAS KV_SCHEMA_BYTES KV_CHECKED_KEYS "
    "KV_SECTIONS_BYTES KV_SITE_TABLE_BYTES KV_SITE_VALUES KV_STAGED_BYTES "
    "KV_DELETE_KEYS KV_ETCD_ANSWER_BYTES KV_FORWARDED_BYTES PUBLISHED_PREFIXES KV_HISTORY_PREFIXES",
    "the share of one connection": "KV_ETCD_WATCHES KV_ETCD_CONNECTION_STREAMS KV_ETCD_REQUEST_BYTES "
    "KV_ETCD_RESPONSE_BYTES",
    "retention, which removes the oldest entry": "KV_HISTORY_ENTRIES",
    "pacing, which refuses nothing": "KV_EVENTS_PER_TURN KV_WRITES_IN_FLIGHT KV_KEYS_PER_REQUEST PUBLISHED_PART_BYTES",
}
"""The limits that clients cannot use up over time."""


@pytest.fixture
def system(tmp_path):
    with direct_world.running(tmp_path) as running:
        yield running


def problem_ids(system):
    found = system.portal.call(lambda: list(of_system.find_problems(system.mic.ctx, None)))
    return {problem.id.removeprefix("store/") for problem in found if problem.kind == "store"}


def page_text(name):
    return (tree.ROOT / "docs" / "reference" / f"{name}.md").read_text(encoding="utf-8")


def test_a_new_limit_must_be_classified():
    names = {name for name in vars(limits) if name.startswith(("KV_", "PUBLISHED_")) and name[-2:] != "_S"}
    assert names <= {row[0] for row in CEILINGS}.union(*map(str.split, OTHER_LIMITS.values()))


def test_every_ceiling_has_a_figure_in_the_manual_a_metric_and_a_problem(system, monkeypatch):
    system.portal.call(listener.Listener, system.mic)
    assert not problem_ids(system)
    monkeypatch.setattr(limit_usage, "WARNING_RATIO", -1.0)
    assert problem_ids(system) == {row[-1] for row in CEILINGS}
    samples = {
        (family["name"].removeprefix("tiercast_"), sample.get("labels", {}).get("resource", ""))
        for family in system.request(base.Verb.METRICS)["families"]
        for sample in family["samples"]
    }
    for name, page, metric, resource, _problem in CEILINGS:
        value = DERIVED.get(name) or getattr(limits, name)
        assert (f"{value // MIB} MiB" if name.endswith("_BYTES") else f"{value:,.0f}") in page_text(page), name
        assert {(metric, resource), (metric.replace("_usage", "_limit"), resource)} <= samples
        (row,) = (line for line in page_text("metrics").splitlines() if line.startswith(f"| `{metric}`"))
        assert not resource or f"`{resource}`" in row


def test_a_problem_opens_before_a_single_token_is_refused_a_connection(system):
    system.direct.limit = 25
    for _ in range(18):
        system.peer()
    assert not problem_ids(system)
    system.peer()
    assert problem_ids(system) == {"direct-port-connections"}
    system.peer()
    refused = system.peer(None)
    refused.send(frames.Hello(system.world.token.text))
    assert refused.receive().code == "busy"


def test_problems_open_for_unsent_responses_bursts_and_published_keys(system, monkeypatch):
    system.direct._responses.held_bytes = 120 * MIB
    system.request(base.Verb.KV_PUT, kv.Put(key="a"))
    space = system.mic.ctx.kv
    space.rates.spend("busy", space.pace, 2 * limits.KV_REQUESTS_BURST, system.world.clock.monotonic() + 3600)
    monkeypatch.setattr(limits, "PUBLISHED_KEYS", 2)
    sites = {"north": (b"/kv/n/",), "south": (b"/kv/s/",)}
    space.usage.published = site_quota.SiteQuota(sites, {b"/kv/n/1": 1, b"/kv/n/2": 1, b"/kv/s/1": 1})
    assert problem_ids(system) == {
        "direct-port-response-bytes",
        "token-burst-requests",
        "site-published-keys",
    }


def test_a_problem_opens_before_an_outbox_is_full():
    assert of_sites._backlog_problem("b1", backlog.Backlog(1000, limits.OUTBOX_BYTES // 2)) is None
    assert of_sites._backlog_problem("b1", backlog.Backlog(1000, limits.OUTBOX_BYTES * 9 // 10))


def test_a_standby_warns_of_its_own_limits_and_its_server_exports_its_metrics(system, tmp_path):
    changes, layout = [], settings.ServerDirectoryLayout(tmp_path)
    context = types.SimpleNamespace(clock=system.world.clock, changed=lambda: changes.append(True))
    standby = direct_listener.StandbyListener(system.mic.ctx.store, context, 0, lambda: None)
    standby._backend.ceilings.watches.by_account["ann"] = limits.KV_WATCHES - 1
    handlers = control_socket.Handlers("m", *[None] * 9, metrics=standby.metrics)
    layout.run.mkdir()

    async def read():
        await standby.update(is_standby=False)
        assert await role_metrics.read(layout) == ()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(control_socket.serve, layout.socket(control_socket.NAME), handlers)
            with anyio.fail_after(direct_world.WITHIN_S):
                while not (families := await role_metrics.read(layout)):
                    await anyio.lowlevel.checkpoint()
            tasks.cancel_scope.cancel()
        return {family.name: family for family in families}

    families = anyio.run(read)
    assert (changes, "watches" in standby.warning) == ([True], True)
    assert families["tiercast_account_usage"].samples[0].value == limits.KV_WATCHES - 1
    assert {"tiercast_direct_port_limit", "tiercast_direct_requests_total"} <= families.keys()


@pytest.mark.parametrize("outboxes", [1, 3])
def test_a_problem_opens_before_the_store_stops_taking_a_servers_entries(system, outboxes):
    stored = system.mic.ctx.kv.server_keys
    prefixes = [b"/kv/out/s%d/" % number for number in range(outboxes)]
    while not problem_ids(system):
        for prefix in prefixes:
            assert stored.free_space(prefix).size_bytes > MIB
            stored.used[prefix] = stored.used.get(prefix, 0) + MIB
            stored.total_bytes += MIB
    assert problem_ids(system) == {"server-keys-prefix-bytes"}
    assert stored.free_space(prefixes[0]).size_bytes > 0
    assert stored.total_bytes > 0.9 * limits.UPWARD_POOL_BYTES * outboxes / (outboxes + 1)


@pytest.mark.anyio
async def test_a_relay_warns_of_its_etcd_port_and_its_server_exports_the_metrics(tmp_path, monkeypatch):
    monkeypatch.setattr(port_usage, "CHECK_S", 0.01)
    monkeypatch.setattr(role_metrics, "WITHIN_S", direct_world.WITHIN_S)
    port, layout, warnings = listener.Port({}, None), settings.ServerDirectoryLayout(tmp_path), []
    usage = port_usage.PortUsage(port.measure, lambda: warnings.append(usage.warning))
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(usage.watch)
        tasks.start_soon(usage.serve_metrics, layout)
        await conditions.eventually(lambda: role_metrics.read(layout))
        port.http2.responses.held_bytes = 120 * MIB
        await conditions.eventually(lambda: warnings)
        families = {family.name: family for family in await role_metrics.read(layout)}
        port.http2.responses.held_bytes = 0
        await conditions.eventually(lambda: len(warnings) == 2)
        tasks.cancel_scope.cancel()
    await port.close()
    assert [warning and (warning.health, warning.code) for warning in warnings] == [
        ("healthy", "near_limit"),
        None,
    ]
    amounts = {one.labels["resource"]: one.value for one in families["tiercast_relay_port_usage"].samples}
    assert amounts == {"connections": 0, "calls": 0, "request_bytes": 0, "response_bytes": 120 * MIB}
    assert "tiercast_relay_port_limit" in families
