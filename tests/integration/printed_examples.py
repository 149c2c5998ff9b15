"""Runs an example as `tiercast example` prints it, on a head office `c1` and a branch server `n1`."""

import contextlib
import pathlib
import re
import urllib.request

from bench.demo import addresses, cleanup
from nodeagent.supervision import memory_directory
from tests.integration import two_site_cluster
from tests.integration.command_lines import run
from tests.support import loaded_commands

PLACES = {
    "c1": addresses.ServerAddress("c1", "central", "127.0.64.1"),
    "n1": addresses.ServerAddress("n1", "north", "127.0.65.21"),
}
BRANCH = PLACES["n1"].address


@contextlib.contextmanager
def servers():
    """Start both servers, and end all their processes afterwards."""
    with loaded_commands.World(PLACES) as world:
        world.root.chmod(0o711)
        try:
            run(world, f"server init --name c1 --address {PLACES['c1'].address} --dir {world.directory('c1')}")
            world.start("c1")
            two_site_cluster.until(lambda: world.run("status").code == 0, "the API responds")
            run(world, "server enroll n1 -o n1.identity")
            world.start("n1", world.root / "n1.identity")
            yield world
        finally:
            logs = (path for path in world.root.glob("*/logs/*.log") if "@" not in path.name)
            print(world.log_ends(10), *(f"{path}:\n{path.read_text()[-2000:]}" for path in logs))
            cleanup.sweep(world.root)
            for name in PLACES:
                memory_directory.remove_all(world.directory(name))


def apply(world, name, edit=lambda text: text):
    """Save an example, run the `tiercast` commands in its first comment, and return the document's path."""
    printed = run(world, f"example {name}")
    path = pathlib.Path(world.root, f"{name}.yaml")
    path.write_text(edit(printed.replace("10.2.0.21", BRANCH).replace("10.0.0.11", PLACES["c1"].address)))
    *preparation, last = re.findall(r"(?m)^#   tiercast (.*)", printed)
    for line in preparation:
        run(world, line)
    run(world, f"{last} --yes --wait all")
    return path


def page(port, path="/", data=None):
    """Return a page of the branch server, or None if the request fails."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with (
        contextlib.suppress(OSError),
        opener.open(f"http://{BRANCH}:{port}{path}", data, timeout=20) as response,
    ):
        return response.read().decode()
    return None
