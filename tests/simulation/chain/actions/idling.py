"""What a branch costs while nothing changes: the traffic of its line, and how often its processes wake up."""

import contextlib

from tests.simulation.chain import records, registry
from tests.simulation.linux import sockets
from tests.simulation.linux.kernel import KERNEL

HEADER_BYTES = 52  # IPv4 and TCP with timestamps
SECONDS = 60


@registry.action(weight=0, site=registry.site, mib_per_day=(25,), wakeups_per_s=(100,))
def expect_idle(world, site, mib_per_day, wakeups_per_s):
    """Wait for a minute, in which the site must stay within these limits. The wake-ups are those of one server."""
    with _recording(site) as (segments, wakeups):
        KERNEL.run(SECONDS)
    # The branch replies to what it receives, so only its own segments need a separate TCP acknowledgement.
    size_bytes = sum(size + HEADER_BYTES * (2 if is_outbound else 1) for size, is_outbound in segments)
    traffic = size_bytes / SECONDS * 86400 / 2**20
    busiest = max(map(len, wakeups.values())) / SECONDS
    summary = f"{site} transfers {traffic:.1f} MiB a day, and a server wakes up {busiest:.1f} times a second"
    world.tell(summary)
    if not 0 < traffic <= mib_per_day or busiest > wakeups_per_s:
        raise records.BrokenPromiseError("idle", summary)


@contextlib.contextmanager
def _recording(site):
    segments, wakeups = [], {}
    transmit, run_ready = sockets.End.transmit, KERNEL._run_ready

    def is_inside(machine):
        return getattr(machine, "site", None) == site

    def count_segment(end, segment):
        if isinstance(segment, bytes) and is_inside(end.machine) != is_inside(end.peer.machine):
            segments.append((len(segment), is_inside(end.machine)))
        transmit(end, segment)

    def count_wakeups():
        for call in KERNEL.ready:
            if call.loop is not None and not call.cancelled() and is_inside(call.process.machine):
                wakeups.setdefault(call.process.machine, set()).add((call.process, round(KERNEL.now, 3)))
        run_ready()

    sockets.End.transmit, KERNEL._run_ready = count_segment, count_wakeups
    try:
        yield segments, wakeups
    finally:
        sockets.End.transmit = transmit
        del KERNEL._run_ready
