"""Defines the results (one JSON object per revision or missing system) and the table of their medians.

Every result is self-contained: it includes the sizes, mode, transport, event loop and the load of other programs.
"""

import statistics
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from bench.propagation import running_system

LOADED = 0.1
"""If unrelated programs use more than this share of all cores, a figure is flagged as measured under load."""


LOADED_WORDS = f"loaded: others used more than {LOADED:.0%} of the machine; read the CPU, not the clock"


class Result(msgspec.Struct, frozen=True, kw_only=True):
    """The measurement of one revision on one system."""

    system: str
    mode: str
    change: str
    revision: int
    round: int
    sites: int
    agents: int
    acks: int
    document_bytes: int
    transport: str
    loop: str
    publish_ms: float
    payload_ms: float
    convergence_ms: float
    server_cpu_s: float
    """The CPU time of the system's server processes. Clients are excluded: the agents and, in a system without
    relays, the publisher.
    """
    processes: tuple[running_system.Process, ...]
    hops: Mapping[str, running_system.Flow]
    foreign: float
    """The share of all cores that other programs used during the run."""
    loaded: bool
    commits: int | None = None
    """The number of commits in the coordinator's store for this revision. Only Tiercast reports it."""
    after_cpu_s: float | None = None
    """The coordinator's CPU time from the last ack until it had stored the result of the revision. Only Tiercast
    reports it.
    """


class Missing(msgspec.Struct, frozen=True, kw_only=True):
    """A system that could not be measured, with the reason."""

    system: str
    missing: str


class Partial(msgspec.Struct, frozen=True, kw_only=True):
    """The last entry in the result file of an incomplete run. The results before this entry are valid."""

    partial: str
    """The reason why the run ended early."""
    have: int
    wanted: int
    """The number of results that a complete run would have had, or 0 if that is unknown."""

    @property
    def description(self) -> str:
        if not self.have:
            return f"{self.partial} before the first figure"
        of = f" of {self.wanted}" if self.wanted else ""
        return f"partial: {self.partial} after {self.have}{of} figures"


class Kind(msgspec.Struct, frozen=True):
    """The parameters of a measurement. Results are combined into one table row only if all these parameters match."""

    mode: str
    sites: int
    agents: int
    document_bytes: int
    change: str
    system: str
    transport: str

    @property
    def description(self) -> str:
        """The parameters as a short description, which identifies the case in saved results."""
        caption = f"{self.system}, {self.change} change of {size(self.document_bytes)}"
        return f"{caption}, {self.agents} agents, {self.sites} sites, {self.mode}, {self.transport}"


class Row(msgspec.Struct, frozen=True):
    """The medians of all revisions that have the same parameters."""

    kind: Kind
    publish_ms: float
    payload_ms: float
    convergence_ms: float
    worst_ms: float
    server_us_per_agent: float
    agents_us_per_agent: float
    bytes_per_agent: float | None
    mic_us: float | None
    """The coordinator's CPU time per revision. Only Tiercast reports it."""
    foreign: float
    commits: float | None = None
    """The number of commits in the coordinator's store. Only Tiercast reports it."""
    mic_after_us: float | None = None
    """The coordinator's CPU time from the last ack until it has stored the result. Only Tiercast reports it."""
    hops: Mapping[str, running_system.Flow] = {}
    """The median traffic between each pair of adjacent tiers."""

    @property
    def case(self) -> str:
        return self.kind.description

    @property
    def loaded(self) -> bool:
        return self.foreign > LOADED

    @property
    def name(self) -> str:
        """Return the name of the system for display."""
        return f"{self.kind.system} (mutual TLS)" if self.kind.transport == "tls" else self.kind.system


def rows(results: Iterable[Result]) -> Sequence[Row]:
    """Group the results by their parameters, and return one row of medians per group, in order of first appearance."""
    groups: dict[Kind, list[Result]] = {}
    for result in results:
        kind = Kind(
            result.mode,
            result.sites,
            result.agents,
            result.document_bytes,
            result.change,
            result.system,
            result.transport,
        )
        groups.setdefault(kind, []).append(result)
    return [_row(kind, some) for kind, some in groups.items()]


def _row(kind: Kind, some: Sequence[Result]) -> Row:
    moved = [
        result.hops[hop].bytes_down / result.agents for result in some for hop in result.hops if hop.endswith("-agent")
    ]
    agents = [
        sum(p.cpu_s for p in result.processes if p.role == running_system.AGENTS) / result.agents for result in some
    ]
    mic = [p.cpu_s for result in some for p in result.processes if p.name == "mic"]
    return Row(
        kind,
        statistics.median(result.publish_ms for result in some),
        statistics.median(result.payload_ms for result in some),
        statistics.median(result.convergence_ms for result in some),
        max(result.convergence_ms for result in some),
        statistics.median(result.server_cpu_s / result.agents for result in some) * 1e6,
        statistics.median(agents) * 1e6,
        statistics.median(moved) if moved else None,
        statistics.median(mic) * 1e6 if mic else None,
        max(result.foreign for result in some),
        _median_of([result.commits for result in some]),
        _median_of([result.after_cpu_s and result.after_cpu_s * 1e6 for result in some]),
        {hop: _flow([result.hops[hop] for result in some]) for hop in some[0].hops},
    )


def _median_of(some: Sequence[float | None]) -> float | None:
    known = [item for item in some if item is not None]
    return statistics.median(known) if known else None


def _flow(some: Sequence[running_system.Flow]) -> running_system.Flow:
    columns = zip(*(msgspec.structs.astuple(flow) for flow in some), strict=True)
    return running_system.Flow(*(int(statistics.median(column)) for column in columns))


HEAD = (
    "system", "change", "document", "publish ms", "payload ms", "converged ms", "worst ms", "server us/agent",
    "client us/agent", "MIC ms", "B/agent", "machine",
)  # fmt: skip


def cells(row: Row) -> Sequence[str]:
    """Format a row of medians as the cells of the results table."""
    return (
        row.name, row.kind.change, size(row.kind.document_bytes), f"{row.publish_ms:.1f}", f"{row.payload_ms:.1f}",
        f"{row.convergence_ms:.1f}", f"{row.worst_ms:.1f}", f"{row.server_us_per_agent:.0f}",
        f"{row.agents_us_per_agent:.0f}", "" if row.mic_us is None else f"{row.mic_us / 1000:.1f}",
        "" if row.bytes_per_agent is None else f"{row.bytes_per_agent:.0f}",
        "loaded" if row.loaded else "quiet",
    )  # fmt: skip


def size(size_bytes: int) -> str:
    for unit, bytes_ in (("MiB", 1 << 20), ("KiB", 1 << 10)):
        if size_bytes >= bytes_:
            return f"{size_bytes / bytes_:g} {unit}"
    return f"{size_bytes} B"


def line(missing: Result | Missing) -> str:
    """Encode a result, or the entry for a system that could not be measured, as one line of JSON."""
    return msgspec.json.encode(missing).decode()
