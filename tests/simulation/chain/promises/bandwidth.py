"""P13: all transfers of a site together stay within its bandwidth, and do not block a shell or an urgent change."""

import itertools

from tests.simulation.chain.records import BrokenPromiseError

BURST_S = 2.0  # a piece of each kind of transfer, and the time until the coordinator notices other traffic
UNDELAYED_BYTES = 16_000  # a change, and the handshakes of new connections
SHELL_S, SHELL_SHARE = 2.0, 1 / 3  # the output of a command shares the line with a copy and an outbox
URGENT_SHARE, START_S = 0.75, 5.0


def check_rate(site, direction, samples, bytes_per_s):
    """`samples` are pairs of a time and the total bytes that one direction of the line had carried by then."""
    for (began, before), (ended, after) in itertools.combinations(samples, 2):
        if after - before > bytes_per_s * (ended - began + BURST_S) + UNDELAYED_BYTES:
            raise BrokenPromiseError(
                "P13",
                f"{after - before} bytes went {direction} {site} in {ended - began:.0f} s at a limit "
                f"of {bytes_per_s} bytes a second",
            )


def check_shell(site, took_s, size_bytes, bytes_per_s):
    if took_s > size_bytes / (SHELL_SHARE * bytes_per_s) + SHELL_S:
        raise BrokenPromiseError("P13", f"a command at {site} took {took_s:.1f} s during the transfers")


def check_urgent(site, took_s, size_bytes, bytes_per_s):
    if took_s > size_bytes / (URGENT_SHARE * bytes_per_s) + START_S:
        raise BrokenPromiseError("P13", f"an urgent release needed {took_s:.1f} s to reach {site}")
