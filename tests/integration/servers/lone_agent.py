"""A real server agent with real worker processes and no parent."""

import functools
import json
import os
import pathlib
import signal
import subprocess

from nodeagent.main import control_client
from tests.support import conditions, installation
from tiercast.common import clock, limits, settings
from tiercast_cli.local.coordinator import bootstrap
from tiercast_core import names
from tiercast_core.document import model

ADDRESS = "127.0.77.1"
PATIENCE_S = {signal.SIGUSR1: 4.0, signal.SIGUSR2: limits.READY_TIMEOUT_S}
"""How long the ServerShell waits for a silent node after this signal."""


def document() -> model.Document:
    """Two greeters on one server."""
    roles = {
        names.RoleName(f"hello{n}"): model.Role(
            type=names.RoleTypeName("greeter"), params={"port": 9600 + n, "greeting": f"hi {n}"}
        )
        for n in (1, 2)
    }
    return model.Document(
        schema=model.SCHEMA,
        general=model.General(master_domain="acme"),
        domains={"acme": model.Domain(fqdn="acme.example")},
        sites={names.SiteName("central"): model.Site(type="master", domains=("acme",))},
        servers={names.ServerName("c1"): model.Server(interfaces={"lan": ADDRESS})},
        roles=roles,
        structure={names.SiteName("central"): {names.ServerName("c1"): tuple(roles)}},
    )


class Server:
    """One directory and the ServerShell that runs on it."""

    def __init__(self, root: pathlib.Path) -> None:
        self.layout = settings.ServerDirectoryLayout(root)
        first = bootstrap.FirstServerOptions(
            name="c1", address=ADDRESS, site="central", master_domain="acme", fqdn="acme.example"
        )
        made = bootstrap.initialise(self.layout, first, document(), clock.SystemClock(), clock.SystemRandom())
        self.cluster = made.cluster
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, **environment: str) -> None:
        given = {**os.environ, **environment}
        self.process = subprocess.Popen(self.command(), stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL, env=given)

    def command(self) -> list[str]:
        code = "import signal; from tiercast.common import limits; "
        for number, patience_s in PATIENCE_S.items():
            text = f"lambda *_: setattr(limits, 'READY_TIMEOUT_S', {patience_s})"
            code += f"signal.signal({number:d}, {text}); "
        code += "from nodeagent.supervision import reaping; reaping.ROUND_S = 0.5; "
        code += "from tiercast_cli.local.agent.commands import server; server()"
        return [str(installation.python()), "-P", "-c", code, "run", "--dir", str(self.layout.root)]

    def kill(self) -> None:
        assert self.process is not None
        self.process.kill()
        self.process.wait()

    def status(self) -> dict[str, object]:
        code, answer = control_client.request_with_code(self.layout, self.cluster, "status")
        assert not code
        found: dict[str, object] = json.loads(answer)
        return found

    def pids(self) -> dict[str, int]:
        nodes = self.status()["nodes"]
        assert isinstance(nodes, list)
        return {node["node"]: node["pid"] for node in nodes}


until = functools.partial(conditions.until, ignoring=(Exception,))
"""Any error means that the system is not ready yet."""


def ask_to_stop(server: Server, *words: str) -> subprocess.CompletedProcess[str]:
    code = "from tiercast_cli.local.agent.commands import server; server()"
    argv = [str(installation.python()), "-P", "-c", code, "stop", "--dir", str(server.layout.root), *words]
    return subprocess.run(argv, capture_output=True, text=True, timeout=90, check=False)
