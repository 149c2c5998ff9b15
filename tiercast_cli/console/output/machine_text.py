"""Formats the facts about a machine for `describe`, `servers -o wide` and `status`."""

from collections.abc import Iterator

from tiercast.api import backlog, base, machine_facts
from tiercast.common import durations, units, wording
from tiercast_cli.console import session

HEAD = ("OS", "UP", "LOAD", "FREE MEMORY", "FREE DISK", "CLOCK", "MEASURED")
FRESH_S = 5.0
NAMED = 5  # disks in `status`
_SUFFIXES = {machine_facts.NEARLY_FULL: " low", machine_facts.READ_ONLY: " read-only"}


def cells(server: base.ServerView) -> tuple[str, ...]:
    """Return the cells for the columns `HEAD`. The disk is the fullest one."""
    machine = server.machine
    if not machine:
        return ("-",) * len(HEAD)
    disk = machine.fullest_disk
    return (
        machine.os,
        durations.format_duration(machine.uptime_s),
        f"{machine.load[0]:.2f}",
        _share(machine.memory_available_bytes, machine.memory_bytes),
        "-" if disk is None else _share(disk.free_bytes, disk.size_bytes) + _SUFFIXES.get(disk.state, ""),
        f"{machine.clock_offset_s:+z.1f} s",
        f"{durations.format_duration(round(machine.age_s))} ago" if machine.age_s >= 1 else "now",
    )


def _share(free_bytes: int, total_bytes: int) -> str:
    return f"{units.format_size(free_bytes)} ({100 * free_bytes // total_bytes}%)" if total_bytes else "-"


def describe(machine: machine_facts.Reading) -> Iterator[str]:
    """Yield the lines about a machine. Facts that are not current begin with their age."""
    is_current = machine.age_s < FRESH_S
    yield "Machine" if is_current else f"Machine, as measured {durations.format_duration(machine.age_s)} ago"
    loads = " ".join(f"{load:.2f}" for load in machine.load)
    available, total = map(units.format_size, (machine.memory_available_bytes, machine.memory_bytes))
    facts = [
        ("os", f"{machine.os}, kernel {machine.kernel}"),
        ("uptime", durations.format_duration(machine.uptime_s)),
        ("load", f"{loads} on {wording.count(machine.cpus, 'CPU')}"),
        ("memory", f"{available} of {total} available"),
        *(("disk", f"{disk.summary} ({disk.label})") for disk in machine.disks),
        ("clock", _format_clock_offset(machine)),
        *(
            (
                "program",
                f"{role}: {use.cpu_s:.1f} s of CPU time, {units.format_size(use.memory_bytes)} of memory",
            )
            for role, use in sorted(machine.programs.items())
        ),
    ]
    yield from (f"  {name + ':':<10}{session.clean(value)}" for name, value in facts)


def outbox(known: backlog.Backlog, *, is_current: bool) -> str:
    """Describe the entries that a server has not delivered."""
    waiting = f"{known.summary} undelivered, the oldest for {durations.format_duration(known.age_s)}"
    damaged = f"{wording.count(known.damaged_files, 'file')} damaged" if known.damaged_files else ""
    parts = (
        waiting if known.entries else "no undelivered entries" if is_current else "unknown",
        "" if is_current else "entries that were written since the last contact are not counted",
        "full" if known.is_full else "",
        damaged,
        known.cause,
    )
    return "; ".join(filter(None, parts))


def format_pending(known: backlog.Backlog) -> str:
    """Describe a server's entries that wait in the store."""
    waiting = f"{known.summary} in the store, the oldest for {durations.format_duration(known.age_s)}"
    return "; ".join(filter(None, (waiting, known.cause)))


def _format_clock_offset(machine: machine_facts.Reading) -> str:
    offset_s, error = machine.clock_offset_s, durations.format_duration(max(machine.clock_error_s, 0.001))
    if abs(offset_s) <= machine.clock_error_s:
        return f"agrees with the coordinator's (within {error})"
    direction = "ahead of" if offset_s > 0 else "behind"
    return f"{durations.format_duration(abs(offset_s))} {direction} the coordinator's (within {error})"


def low_disks(view: base.StatusView) -> Iterator[str]:
    """Yield a warning for each of the fullest disks of offline servers, which the list of problems lacks."""
    disks = [low for low in view.low_disks if not low.online]
    more = len(disks[NAMED:])
    for low in disks[:NAMED]:
        suffix = f" ({durations.format_duration(low.age_s)} ago; the server is offline)"
        yield f"disk nearly full: {low.server} has {low.disk.summary}{'' if low.age_s < FRESH_S else suffix}"
    if more:
        yield f"{wording.and_more(more, 'disk')} nearly full; see `tiercast servers -o wide`"
