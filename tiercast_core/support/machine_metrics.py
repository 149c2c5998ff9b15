"""Turns the facts about machines and the backlogs of their outboxes into metrics. The module is pure."""

from collections.abc import Iterator, Mapping, Sequence

from tiercast.api import backlog, machine_facts, measurements
from tiercast_core.support import metric_catalogue


def machine_families(
    machines: Sequence[tuple[Mapping[str, str], machine_facts.Facts]],
) -> Iterator[measurements.Family]:
    """Yield the metrics of machines. Each machine is given with the labels that identify it."""
    yield metric_catalogue.labelled(
        "machine_info", [({**labels, "os": one.os, "kernel": one.kernel}, 1) for labels, one in machines]
    )
    for name, field in (
        ("machine_uptime_seconds", "uptime_s"),
        ("machine_cpus", "cpus"),
        ("machine_memory_bytes", "memory_bytes"),
        ("machine_memory_available_bytes", "memory_available_bytes"),
        ("machine_clock_offset_seconds", "clock_offset_s"),
        ("machine_facts_age_seconds", "age_s"),
    ):
        if values := [(labels, getattr(one, field)) for labels, one in machines if hasattr(one, field)]:
            yield metric_catalogue.labelled(name, values)
    yield from backlog_families([(labels, one.outbox) for labels, one in machines if one.outbox is not None])
    loads = [
        ({**labels, "minutes": minutes}, load)
        for labels, one in machines
        for minutes, load in zip(("1", "5", "15"), one.load, strict=True)
    ]
    yield metric_catalogue.labelled("machine_load", loads)
    disks = [({**labels, "mount": disk.mount}, disk) for labels, one in machines for disk in one.disks]
    yield metric_catalogue.labelled("machine_disk_size_bytes", [(key, one.size_bytes) for key, one in disks])
    yield metric_catalogue.labelled("machine_disk_free_bytes", [(key, one.free_bytes) for key, one in disks])
    uses = [({**labels, "role": role}, use) for labels, one in machines for role, use in one.programs.items()]
    yield metric_catalogue.labelled(
        "role_cpu_seconds_total", [(key, one.earlier_cpu_s + one.cpu_s) for key, one in uses]
    )
    yield metric_catalogue.labelled("role_memory_bytes", [(key, one.memory_bytes) for key, one in uses])


def backlog_families(
    backlogs: Sequence[tuple[Mapping[str, str], backlog.Backlog]],
    prefix: str = "",
    kind: str = "backlog",
) -> Iterator[measurements.Family]:
    """Yield the metrics of backlogs. Each backlog is given with the labels that identify it."""
    for unit, field in (("entries", "entries"), ("bytes", "size_bytes"), ("age_seconds", "age_s")):
        if backlogs:
            yield metric_catalogue.labelled(
                f"{prefix}outbox_{kind}_{unit}", [(key, getattr(one, field)) for key, one in backlogs]
            )
