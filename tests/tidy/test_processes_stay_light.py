"""What is loaded at run time. lint-imports reads the imports; this asks a fresh interpreter what they brought in.

A worker node is one of many on a server and the command line starts anew each time: neither may pay for pydantic
(118 ms, 20 MiB), yaml or aiohttp (215 ms).
"""

import subprocess
import sys

from tests.tidy import tree

HEAVY = ("pydantic", "yaml", "aiohttp")
PROBE = """
import importlib, sys
sys.argv[0] = "tiercast"  # in a user's program, the import of any module loads the client
heavy = sys.argv[1].split(",")
for module in sys.argv[2:]:
    importlib.import_module(module)
    loaded = [name for name in heavy if name in sys.modules]
    if loaded:
        sys.exit(f"{module} loads {', '.join(loaded)}")
"""


def modules(folder: str) -> list[str]:
    """Every module below a folder, by its dotted name; `__main__` runs when imported and is left out."""
    paths = [path.relative_to(tree.ROOT).with_suffix("") for path in tree.python_files(folder)]
    names = {".".join(path.parts).removesuffix(".__init__") for path in paths}
    return sorted(name for name in names if not name.endswith(".__main__"))


def complaint(names: list[str], heavy: tuple[str, ...] = HEAVY) -> str:
    """Of a fresh interpreter that imports them one after the other; empty where all is well."""
    probe = [sys.executable, "-c", PROBE, ",".join(heavy), *names]
    done = subprocess.run(probe, cwd=tree.ROOT, capture_output=True, text=True, timeout=60, check=False)
    return done.stderr.strip() if done.returncode else ""


def test_no_module_of_a_worker_node_loads_what_is_heavy() -> None:
    assert complaint(modules("nodeagent")) == ""


def test_a_worker_node_verifies_signatures_and_knows_no_certificates() -> None:
    """X.509 costs 2 MiB in each; a node has a Unix socket and no TLS."""
    assert complaint(["nodeagent.main.node"], ("cryptography.x509", "tiercast_core.trust.authority")) == ""


def test_a_site_relay_loads_neither_the_coordinator_nor_the_store() -> None:
    """Every branch runs a relay, and these packages cost it about 6 MiB."""
    assert (
        complaint(
            ["coordinator.ic.ic"], ("coordinator.mic", "coordinator.request", "coordinator.state", "coordinator.store")
        )
        == ""
    )


def test_a_site_relay_does_not_load_the_routes_of_the_api() -> None:
    assert complaint(["nodeagent.main.run_server", "coordinator.ic.ic"], ("tiercast.api.routes",)) == ""


def test_a_web_role_loads_neither_the_coordinator_nor_the_store() -> None:
    heavy = ("coordinator.request", "coordinator.keyspace", "coordinator.state", "coordinator.store")
    assert complaint(["coordinator.runtime.roles.ws", "coordinator.runtime.roles.dc"], heavy) == ""


def test_a_web_role_loads_the_client_of_aiohttp_only_if_another_role_uses_it() -> None:
    probe = """
import sys
from coordinator import role_types
role_types.WS.load()
assert "aiohttp.web" in sys.modules and "aiohttp.client" not in sys.modules
assert (sys.get_lazy_imports(), sys.get_lazy_imports_filter()) == ("normal", None)
import coordinator.external.https  # a coordinator does this in a thread, which must leave nothing to load later
assert "aiohttp.client" in sys.modules
import aiohttp
assert aiohttp.tracing.TraceConfig is aiohttp.TraceConfig
"""
    subprocess.run([sys.executable, "-c", probe], cwd=tree.ROOT, timeout=60, check=True)


def test_a_coordinator_loads_the_formats_of_notifications_only_when_it_sends_one() -> None:
    assert complaint(["coordinator.runtime.roles.mic"], ("email.message", "html")) == ""


def test_the_etcd_port_of_a_relay_does_not_load_the_coordinator() -> None:
    names = [f"coordinator.api.etcd.{one}" for one in ("client_certificates", "forwarded_writes", "replica_port")]
    assert complaint(names, ("coordinator.mic.service",)) == ""


def test_a_server_agent_loads_the_list_of_services_only_on_first_use() -> None:
    assert complaint(["nodeagent.servershell.shell"], ("nodeagent.servershell.services.directory",)) == ""


def test_the_command_line_starts_without_what_is_heavy() -> None:
    assert complaint(["tiercast_cli.main"]) == ""


def test_a_role_type_is_looked_up_without_what_is_heavy() -> None:
    types = ["coordinator.role_types"]
    types += [name for name in modules("nodeagent/roles") if name.endswith("_type")]
    assert complaint(types) == ""


def test_a_coordinator_loads_the_libraries_of_single_sign_on_only_when_they_are_needed() -> None:
    assert complaint(["coordinator.mic.service"], ("joserfc", "aiohttp")) == ""
