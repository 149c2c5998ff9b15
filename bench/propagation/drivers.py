"""Creates the drivers that perform network I/O for the benchmark's Tiercast processes, over mutual TLS or plain TCP
on loopback.
"""

from collections.abc import Callable

from bench.propagation import plain, roster
from tiercast.common import clock as clocks
from tiercast_core import names
from tiercast_core.hop import credentials, driver, ledger, link
from tiercast_core.trust import authority

CLOCK = clocks.SystemClock()
RANDOM = clocks.SystemRandom()


def create_driver(
    machine: driver.Machine,
    participants: roster.Roster,
    server: names.ServerId,
    perform: Callable[[object], None],
    cache: ledger.ConfigCache | None = None,
) -> driver.Driver:
    """Return the driver that performs the network I/O for one process's state machine, with or without TLS as the
    run requires.
    """
    if not participants.tls:
        plain_driver = plain.PlainDriver(machine, driver.DriverEnv(CLOCK, RANDOM, None), perform, cache)
        plain_driver.server_id = server
        return plain_driver
    identity = authority.create_identity(participants.authority, server, CLOCK.wall())
    own = credentials.Credentials(identity, CLOCK)
    return driver.Driver(machine, driver.DriverEnv(CLOCK, RANDOM, own), perform, cache)


def traffic(counted: link.Counters) -> dict[str, int]:
    """Return a driver's traffic counters in the format of a report."""
    return {
        "messages_in": counted.frames_in,
        "messages_out": counted.frames_out,
        "bytes_in": counted.bytes_in,
        "bytes_out": counted.bytes_out,
    }
