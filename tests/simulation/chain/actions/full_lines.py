"""A release, two copies and an outbox compete for the limited line of one branch."""

import collections
import pathlib

from tests.simulation.chain import document, programs, registry
from tests.simulation.chain.actions import changes, outboxes, remote
from tests.simulation.chain.promises import bandwidth
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux.kernel import KERNEL
from tests.simulation.linux.network import NETWORK

FILE_BYTES = 100_000
COPY_S, CALM_S = 120, 60.0


@registry.action(weight=1, site=registry.site, kbit=(48,), urgent=(0,))
def fill_line(world, site, kbit, urgent):
    """With `urgent`, the release is an urgent change, which nothing but the line may delay, and every command must
    succeed.
    """
    remote.allow(world)
    limit, began = f"{kbit}kbit", KERNEL.now
    world.apply(lambda wanted: wanted["sites"][site].update(bandwidth=limit), "--now")
    world.wait(5)
    roles = document.roles_like(world.document, "shop", site)
    server = roles and world.servers.get(document.places(world.document)[roles[0]][1])
    if not server or not _is_in_force(world, site, limit):
        return
    samples = []
    _sample(site, samples, KERNEL.now + COPY_S)
    copies = _start_copies(world, roles[0], server)
    if world.chain.keys:
        outboxes.send_receipts(world, server.name, 3, 40_000, 0, 0)
    number, released_at = world.number, KERNEL.now
    changes.release(world, "--urgent" if urgent else "")
    world.wait(2)
    shell_s = _run_command(world, server)
    if urgent:
        world.wait_for(COPY_S, lambda: _runs(world, site, number))
        bandwidth.check_urgent(site, KERNEL.now - released_at, programs.RELEASE_BYTES, kbit * 125)
    KERNEL.run(COPY_S + 10, lambda: not any(one.is_alive for one in copies))
    if world.records.disturbed(began - CALM_S) or not _is_in_force(world, site, limit):
        world.records.excuse("P13: After a fault")
        return
    if urgent and (shell_s is None or [one.status for one in copies] != [0, 0]):
        raise BrokenPromiseError("P13", f"a command has failed: {[one.streams.errors for one in copies]}")
    if shell_s is not None:
        bandwidth.check_shell(site, shell_s, len(remote.OUTPUT), kbit * 125)
    for direction in samples[-1][1]:
        bandwidth.check_rate(site, direction[0], [(at, sizes[direction]) for at, sizes in samples], kbit * 125)


def _is_in_force(world, site, limit):
    result = world.tiercast("show", "active", "--document", quiet=True)
    return world.document["sites"][site].get("bandwidth") == limit and limit in result.output


def _sample(site, samples, until):
    """Record the bytes so far, by direction and by the machine at the head office, because each has its own budget."""
    sizes = collections.Counter()
    for (origin, target), size_bytes in NETWORK.carried_bytes.items():
        if (origin.site, target.site) == ("hq", site):
            sizes["to", origin.name] += size_bytes
        elif (origin.site, target.site) == (site, "hq"):
            sizes["from", target.name] += size_bytes
    samples.append((KERNEL.now, sizes))
    if KERNEL.now < until:
        KERNEL.after(1.0, _sample, site, samples, until)


def _start_copies(world, role, server):
    folder = pathlib.Path(server.directory, "state", role)
    if not folder.is_dir():
        return []
    for path in (folder / "journal", pathlib.Path("catalogue")):
        path.write_bytes(KERNEL.random.randbytes(FILE_BYTES))
    pathlib.Path("journal").unlink(missing_ok=True)
    ends = ((f"{role}:journal", "journal"), ("catalogue", f"{role}:"))
    return [world.start(("cp", *pair, "--timeout", f"{COPY_S}s"), world.desk) for pair in ends]


def _run_command(world, server):
    """Return how long a short command takes, or None if it fails."""
    remote.install(0.1)
    began = KERNEL.now
    result = world.tiercast("exec", "--on", server.name, "--timeout", "20s", "--", remote.PROGRAM, quiet=True)
    return None if result.status else KERNEL.now - began


def _runs(world, site, version):
    shops = [run for run in world.records.running() if (run.site, run.program) == (site, "shop")]
    return any(run.settings["version"] == version for run in shops)
