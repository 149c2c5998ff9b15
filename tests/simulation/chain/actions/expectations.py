"""Steps with which a story says what must have happened by now. No seed generates them."""

from tests.simulation.chain import registry
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux.kernel import KERNEL


@registry.action(weight=0, site=registry.site, versions=("0",))
def expect_shops(world, site, versions):
    """`versions` lists the versions of the shops that serve at a site, in ascending order."""
    shops = [run for run in world.records.running() if (run.site, run.program) == (site, "shop")]
    serving = sorted(run.settings["version"] for run in shops if run.serves(KERNEL.now))
    if serving != [int(version) for version in str(versions).split()]:
        raise BrokenPromiseError("story", f"the shops of {site} serve the versions {serving}, not {versions}")


@registry.action(weight=0, server=registry.server, sync=("converged",), reason=("",))
def expect_status(world, server, sync, reason):
    rows = world.tiercast("servers", "-o", "json", must=True).json()
    row = next(row for row in rows if row["server"] == server)
    if row["sync"] != sync or reason not in row["reason"]:
        raise BrokenPromiseError("story", f"{server} is {row['sync']} ({row['reason']})")


@registry.action(weight=0, text=("",), absent=("",))
def expect_output(world, text, absent):
    """Check the output of the last command that has changed the revision."""
    if text not in (output := world.records.requests[-1].output) or (absent and absent in output):
        raise BrokenPromiseError("story", f"the last command printed:\n{output}")


@registry.action(weight=0, server=registry.server, text=("",), absent=("",))
def expect_summary(world, server, text, absent):
    """Check the output of `server status` on a server, or of `status` if the server is the head office's."""
    result = world.tiercast("status") if server == "hq1" else world.servers[server].tiercast("server", "status")
    if text not in result.output or (absent and absent in result.output):
        raise BrokenPromiseError("story", f"the status on {server} is:\n{result.output}")


@registry.action(weight=0, command=("status",), text=("",), absent=("",), fails=(0,))
def expect_command(world, command, text, absent, fails):
    """Run a command that restarts nothing, and check what it prints."""
    result = world.tiercast(*command.split(), must=not fails)
    if text not in (output := result.output + result.errors) or (absent and absent in output):
        raise BrokenPromiseError("story", f"`tiercast {command}` printed:\n{output}")


@registry.action(weight=0, server=registry.server)
def begin_restart(world, server):
    """Restart a shop, and do not wait until it is ready."""
    world.disturb("handover", world.servers[server], 10)
    world.start(("restart", f"shop-{server}"), world.desk)
    world.wait(0.9)
