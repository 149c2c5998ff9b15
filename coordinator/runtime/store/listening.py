"""Listens on the coordinator's port during a recovery, so that the sites can connect and report what they hold.
`propagation.roll_call` makes the decisions. Nothing is written to disk.
"""

from collections.abc import Callable

import anyio

from coordinator.runtime import server_state
from tiercast.common import durations, wording
from tiercast_core import effects, names
from tiercast_core.document import topology
from tiercast_core.hop import driver
from tiercast_core.propagation import roll_call

POLL_S = 0.2
SETTLE_S = 3.0  # after the last site has connected; a relay reports its servers within a second
PROGRESS_S = 15.0

Missing = Callable[[roll_call.SiteInventoryCollector], tuple[names.SiteName, ...]]


async def collect_site_reports(  # noqa: PLR0913 the parts of the environment, each by name
    local_state: server_state.ServerState,
    clock: effects.Clock,
    random: effects.Random,
    *,
    at: topology.Parent,
    limit_s: float,
    missing: Missing,
    say: Callable[[str], None],
) -> roll_call.SiteInventoryCollector:
    """Listen until `missing` returns no site, or for at most `limit_s` seconds. Raises `InUseError` if the port is
    in use, and `UnreachableError` if the address is not local.
    """
    machine = roll_call.SiteInventoryCollector(
        local_state.identity.cluster, local_state.identity.server_id, local_state.content
    )
    listener = driver.Driver(machine, driver.DriverEnv(clock, random, local_state.own), _reject_output)
    now = clock.monotonic()
    deadline, reported_at = now + limit_s, now
    try:
        await listener.listen(at.address, at.port)
        listener.start()
        say(
            f"listening on {at.address} port {at.port} until all sites have connected, for at most "
            f"{durations.format_duration(limit_s)}"
        )
        incomplete_at = now
        while (now := clock.monotonic()) < min(deadline, incomplete_at + SETTLE_S):
            if listener.failed.done():
                raise listener.failed.result()
            sites = missing(machine)
            if sites or machine.is_transferring:
                incomplete_at = now
            if sites and now - reported_at >= PROGRESS_S:
                reported_at = now
                say(f"waiting for {wording.listing(sites)}; {durations.format_duration(deadline - now)} left")
            await anyio.sleep(POLL_S)
    finally:
        with anyio.CancelScope(shield=True):
            await listener.close("the coordinator is being recovered")
    return machine


def _reject_output(output: object) -> None:
    raise AssertionError(f"unexpected output while listening for sites: {output}")
