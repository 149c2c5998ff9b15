"""The operator moves servers to a release of Tiercast, and upgrades them."""

import subprocess

from tests.drill import changes, faults, upkeep
from tests.drill.steps import step
from tests.support import release_builds
from tiercast_core import program


def _build(chain):
    """Return a new archive. The first one has the version of the checkout."""
    if chain.builder is None:
        chain.builder = release_builds.Builder(chain.root / "dist")
    number = len(list(chain.root.glob("dist/*.tar.zst")))
    return chain.builder.build(f"{program.VERSION}+{number}" if number else program.VERSION)


def _unmanaged(chain):
    """The drill has no network, so it needs the wheels that `make dist` or the soak has downloaded."""
    is_possible = release_builds.has_wheels()
    return [words for words in faults.running_servers(chain) if is_possible and words[0] not in chain.launchers]


@step(_unmanaged)
def install_release(chain, server):
    """Stop a server, and start it again from a release."""
    archive, prefix = (
        chain.root / "dist" / f"tiercast-{program.VERSION}.tar.zst",
        chain.root / f"{server}.opt",
    )
    archive = archive if archive.exists() else _build(chain)
    subprocess.run(
        [release_builds.PYTHON, archive, "--prefix", prefix, "--dir", prefix], check=True, capture_output=True
    )
    upkeep.stop_server(chain, server)
    chain.launchers[server] = prefix / "bin" / "tiercast"
    faults.power_on(chain, server)


@step(lambda chain: [()] if chain.launchers else [], weight=3)
def upgrade(chain, timing=("--now", "--timeout", "3m")):
    with changes.requested(chain) as result:
        changes.plain(chain)
        result(chain.run("upgrade", _build(chain), *timing, "--stage-time", "2s", "--yes"))


@step(lambda chain: [()] if chain.launchers else [])
def refresh_workers(chain):
    with changes.requested(chain) as result:
        changes.plain(chain)
        result(chain.run("upgrade", "refresh", "--timeout", "1m", "--yes"))
