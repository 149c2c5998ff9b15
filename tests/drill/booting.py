"""A branch server boots with a full disk, or before it has its address."""

import contextlib
import re
import shutil
import subprocess
import time

from tests.drill import chain as chains
from tests.drill import faults, network
from tests.drill.steps import site_of, step

NO_ADDRESS_S = 15


def _calm_servers(chain):
    calm = [branch for name, branch in chain.branches.items() if chain.is_calm(name)]
    return [(server,) for branch in calm for server in branch.pair]


def _with_small_directory(chain):
    """The small disk is in memory, so it does not take a server that has installed releases."""
    return [(server,) for (server,) in _calm_servers(chain) if server not in chain.launchers]


@step(_calm_servers)
def boot_without_address(chain, server):
    site = site_of(server)
    faults.power_cut(chain, server)
    network.remove_address(server)
    chain.power_on(server)
    time.sleep(NO_ADDRESS_S)
    network.add_address(server, site, 1 + chain.branches[site].servers.index(server))
    faults.expect_shop(chain, server)


@step(_with_small_directory)
def boot_with_full_disk(chain, server):
    """The shop starts, and the server connects and reports its disk."""
    faults.power_cut(chain, server)
    with _full_disk(chain.root / server):
        faults.power_on(chain, server)
        problem = re.compile(rf"the disk \S+ of {server} is")
        if not chains.until(lambda: problem.search(chain.run("status").stdout), 120):
            chain.record.violations.append(f"P4: the status does not report the full disk of {server}")
        faults.power_cut(chain, server)
    faults.power_on(chain, server)


@contextlib.contextmanager
def _full_disk(directory):
    """Keep a directory's files on a file system without free space. Owners and hard links are preserved."""
    aside, filler = directory.with_suffix(".aside"), directory / "filler"
    directory.rename(aside)
    directory.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64m", "none", directory], check=True)
    subprocess.run(["cp", "--archive", "--no-target-directory", aside, directory], check=True)
    shutil.rmtree(aside)
    filler.write_bytes(bytes(shutil.disk_usage(directory).free))
    yield
    filler.unlink()
    subprocess.run(["cp", "--archive", directory, aside], check=True)
    subprocess.run(["umount", directory], check=True)
    directory.rmdir()
    aside.rename(directory)
