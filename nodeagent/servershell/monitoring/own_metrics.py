"""The metrics of one server: its agent, its worker processes, its roles, and the restarts of their programs."""

import pathlib
import resource
import shutil
from collections.abc import Iterator, Mapping

import msgspec

from nodeagent.servershell.monitoring import status
from tiercast.api import measurements, program_messages
from tiercast.common import settings
from tiercast_core import role
from tiercast_core.host import error_count, procfs
from tiercast_core.propagation.protocol import messages, server_status
from tiercast_core.support import metric_catalogue

_PAGE_BYTES = resource.getpagesize()
_CERTIFICATE = "server_certificate_end_timestamp_seconds"


class ResourceUsage(msgspec.Struct, frozen=True):
    """The CPU time, memory use and free disk space that the server agent has measured. `free_bytes` is None if it
    cannot be read.
    """

    cpu_s: float
    free_bytes: int | None
    memory_bytes: Mapping[int, int]
    """The resident memory of each process, by process id."""
    connection_errors: Mapping[str, float] = {}
    """The unexpected exceptions in the connections of each worker process that reports them."""


def measure(layout: settings.ServerDirectoryLayout, nodes: tuple[server_status.NodeStatus, ...]) -> ResourceUsage:
    """Measure the server agent's CPU time, the memory of the agent and its worker processes, and the free space for
    the server's directory.
    """
    usage = resource.getrusage(resource.RUSAGE_SELF)
    pids = [procfs.OWN, *(node.pid for node in nodes if node.pid)]
    memory = {pid: size for pid in pids if (size := procfs.memory_bytes(pid, _PAGE_BYTES)) is not None}
    failures: dict[str, float] = {
        node.node: total for node in nodes if (total := error_count.read(layout.nodes / node.node)) is not None
    }
    return ResourceUsage(usage.ru_utime + usage.ru_stime, _free_bytes(layout.root), memory, failures)


def _free_bytes(root: pathlib.Path) -> int | None:
    try:
        return shutil.disk_usage(root).free
    except OSError:
        return None


def counts(now: server_status.Status, histories: Mapping[str, program_messages.History]) -> measurements.ServerMetrics:
    """Return the values that the coordinator aggregates over all servers: the restart counts of this server's
    programs, and the expiry of its certificate.
    """
    restarts = {name: history.restarts for name, history in histories.items() if history.restarts}
    return measurements.ServerMetrics(restarts, now.certificate_until)


def metric_families(
    now: server_status.Status, histories: Mapping[str, program_messages.History], machine: ResourceUsage
) -> Iterator[measurements.Family]:
    """Yield all metrics of the server."""
    facts = {"server": now.server, "site": now.site, "state": now.state, "program": now.program}
    yield metric_catalogue.labelled("server_info", [(facts, 1)])
    ready = now.level in {messages.Level.READY.label, messages.Level.RELEASED.label}
    ready = ready and now.outcome == messages.Outcome.OK
    yield metric_catalogue.value("server_ready", ready)
    revision = now.accepted.rpartition("r")[2]
    yield metric_catalogue.value("server_revision", int(revision) if revision.isdigit() else 0)
    yield metric_catalogue.value("server_linked", bool(now.parent))
    yield metric_catalogue.value("server_stale_seconds", now.stale_since_s or 0.0)
    if now.certificate_until:
        yield metric_catalogue.value(_CERTIFICATE, now.certificate_until)
    yield metric_catalogue.value("server_cpu_seconds_total", machine.cpu_s)
    if procfs.OWN in machine.memory_bytes:
        yield metric_catalogue.value("server_memory_bytes", machine.memory_bytes[procfs.OWN])
    if machine.free_bytes is not None:
        yield metric_catalogue.value("server_disk_free_bytes", machine.free_bytes)
    yield metric_catalogue.by_label(
        "node_up", {worker.node: worker.state in {"running", status.IDLE} for worker in now.nodes}
    )
    unexpected: dict[str, float] = {worker.node: worker.restarts for worker in now.nodes}
    yield metric_catalogue.by_label("node_restarts_total", unexpected)
    memory: dict[str, float] = {
        worker.node: machine.memory_bytes[worker.pid]
        for worker in now.nodes
        if worker.pid and worker.pid in machine.memory_bytes
    }
    yield metric_catalogue.by_label("node_memory_bytes", memory)
    yield from _role_metrics(now, histories)


def connection_error_metrics(of_agent: int, machine: ResourceUsage) -> Iterator[measurements.Family]:
    """Yield the numbers of unexpected exceptions in the handlers of connections."""
    yield metric_catalogue.value("server_connection_errors_total", of_agent)
    yield metric_catalogue.by_label("node_connection_errors_total", machine.connection_errors)


def _role_metrics(
    now: server_status.Status, histories: Mapping[str, program_messages.History]
) -> Iterator[measurements.Family]:
    roles = [role_status for node in now.nodes for role_status in node.roles]
    yield metric_catalogue.labelled(
        "role_healthy",
        [
            ({"role": role_status.role, "type": role_status.type}, role_status.health == role.Health.HEALTHY)
            for role_status in roles
        ],
    )
    yield metric_catalogue.labelled(
        "role_restarts_total",
        [
            ({"role": name, "reason": reason}, number)
            for name, history in sorted(histories.items())
            for reason, number in sorted({**dict.fromkeys(measurements.RESTARTS, 0), **history.restarts}.items())
        ],
    )
    began: dict[str, float] = {name: history.began for name, history in sorted(histories.items()) if history.began}
    yield metric_catalogue.by_label("role_start_timestamp_seconds", began)
