"""The servers of the drill for keys: three coordinators, and a branch with two relays and two shops."""

import collections
import contextlib
import json
import os
import pathlib
import re
import sys

from tests.drill.keys import schemas
from tests.support import conditions, outage_system
from tiercast import errors
from tiercast.api import kv
from tiercast.connection import api_client, contexts, https, key_requests

BRANCH = ("n1", "n2")
SHOP_PORT = 8000
ETCD_PORT = 2479  # with `--etcd`, the members of etcd listen on 2379 on the same machines
SHOP = f"""
import http.server, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(204)
        self.end_headers()
    def log_message(self, *_):
        pass
class Server(http.server.socketserver.TCPServer):
    allow_reuse_address, request_queue_size = True, 128
Server((sys.argv[1], {SHOP_PORT}), Handler).serve_forever()
"""
LASTING_PREFIXES = ("registers/", "work/", "flags/", "cache/", "settings/", "live/", "applied/", "checked/", "till/")
"""The workloads overwrite a fixed number of keys under these prefixes, and delete all other keys."""
RECORDED_PREFIXES = ("settings/", "applied/", "brief/", "locks/")
PATIENCE_S = 300.0
"""The deadline of every wait. It only ends a drill that is stuck."""


class System(outage_system.System):
    """The methods that send requests must be called in the operator's network."""

    within_s = PATIENCE_S
    country = "de"
    """The label of the branch."""

    @property
    def document(self):
        return self.world.root / "document.json"

    def write_document(self, greeting, mics=3):
        core = {f"{kind}{order}": {"type": kind, "order": order} for kind in ("mic", "ws") for order in (1, 2, 3)}
        for order in (1, 2, 3):
            core[f"mic{order}"]["params"] = {"etcd_port": ETCD_PORT, "etcd_certificates": False}
        head_office = {f"c{order}": [f"mic{order}", f"ws{order}"] if order <= mics else [] for order in (1, 2, 3)}
        roles = {name: core[name] for names in head_office.values() for name in names}
        roles |= {"dc1": {"type": "dc", "order": 1}, "ic0": {"type": "ic", "order": 1}}
        roles["greeter1"] = {"type": "greeter", "params": {"port": outage_system.PORT, "greeting": greeting}}
        head_office["c1"] += ["dc1", "ic0", "greeter1"]
        for order in (1, 2):
            roles |= {f"ic{order}": {"type": "ic", "order": order}, f"shop{order}": {"like": "shop"}}
        shop = {
            "command": [os.path.realpath(sys.executable), "-IS", "{files}/shop.py", "{address}"],
            "files": {"shop.py": {"text": SHOP, "placeholders": False}},
            "ready": {"tcp": SHOP_PORT},
            "stop": {"delay": "1s"},
        }
        document = {
            "schema": "tiercast/2",
            "general": {"master_domain": "acme"},
            "domains": {"acme": {"fqdn": "acme.example"}, "branch": {"fqdn": "branch.acme.example"}},
            "keys": {"publish": ["flags/", "live/", "till/"], "report": ["status/{site}/{server}/"],
            "outbox": ["sales/{site}/{server}/"], "history": RECORDED_PREFIXES},
            "templates": {"shop": {"type": "process", "params": shop}},
            "sites": {"central": {"type": "master_communication", "domains": ["acme"]},
            "north": {"type": "communication", "domains": ["branch"]}},
            "servers": {name: {"interfaces": {"lan": self.network.hosts[name]}} for name in outage_system.SITES},
            "roles": roles,
            "structure": {"central": head_office, "north": {"n1": ["ic1", "shop1"], "n2": ["ic2", "shop2"]}},
        }  # fmt: skip
        document["keys"] |= schemas.SECTION
        document["sites"]["north"]["labels"] = {"country": self.country}
        draft = self.document.with_suffix(".draft")
        draft.write_text(json.dumps(document), encoding="utf-8")
        draft.replace(self.document)

    def apply(self, word, *, mics=3):
        self.write_document(word, mics)
        self.run("apply", str(self.document), "--yes", "--wait", "none")

    def add_account(self, name):
        """Add an operator, and return its token. On a busy machine, the outcome of either command may be unknown."""

        def create_token():
            self.world.run("admin", "add", name, "--role", "operator", "--no-password")
            return self.world.run("admin", "token", "create", name).out.strip()

        return self.wait(create_token, f"a token of {name}")

    def wait(self, condition, what):
        """Return the first true result of a condition, whose requests may fail in the meantime."""
        return conditions.until(condition, what, PATIENCE_S, pause_s=0.3, ignoring=(errors.TiercastError, OSError))

    def call(self, ask):
        known = contexts.read(self.world.context_file)
        with contextlib.closing(https.HttpsClient(known.contexts[known.current])) as client:
            return client.call(ask)

    def read(self, resource, kind, **query):
        return self.call(key_requests.get(resource, query)).as_(kind)

    def is_whole(self):
        status = self.status()
        return not status.get("as_of") and (status["rollout"] or {}).get("ready") == len(outage_system.SITES)

    def active_server(self):
        """Return the server of the active coordinator, or None."""
        hosts = {one.host for one in self.read("endpoints", kv.Endpoints).endpoints if one.active}
        return next((name for name in outage_system.MICS if self.network.hosts[name] in hosts), None)

    def count_store(self):
        metrics, leases = self.call(api_client.Ask(path="/metrics")).body.decode(), self.read("leases", kv.Leases)
        usage = dict(re.findall(r'^tiercast_account_usage\{resource="(\w+)"\} (\S+)', metrics, re.MULTILINE))
        keys = [item.key.removeprefix("/kv/") for item in self.read("keys", kv.Ranged, key="", prefix=True).items]
        return {
            "leases": len(leases.leases) + (leases.omitted or 0),
            "temporary keys": sum(not key.startswith(LASTING_PREFIXES) for key in keys),
            "keys with a TTL": sum(key.startswith(("cache/", "work/backup")) for key in keys),
            "records": int(float(usage["idempotency_records"])),
            "watches": int(float(usage["watches"])),
        }

    def find_processes(self):
        """Return the process IDs of the server agents, the workers and the shops, by role and server."""
        found = {("agent", name): agent.pid for name, agent in self.world.shells.items()}
        place = re.escape(str(self.world.root))
        for folder in pathlib.Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):  # the process has ended
                command = (folder / "cmdline").read_text(encoding="utf-8", errors="replace")
                if worker := re.search(rf"\0node\0{place}/(\w+)/nodes/([\w+]+)@", command):
                    found |= {(role, worker[1]): int(folder.name) for role in worker[2].split("+")}
                elif "/shop.py\0" + self.network.hosts["n2"] in command:
                    found["program", "n2"] = int(folder.name)
        return found


def count_process(pid):
    """Return what a process holds. Raises `OSError` if it has ended."""
    folder, targets = pathlib.Path(f"/proc/{pid}"), collections.Counter()
    for descriptor in (folder / "fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            targets[str(descriptor.readlink()).startswith("socket:")] += 1
    status = dict(line.split(":", 1) for line in (folder / "status").read_text(encoding="utf-8").splitlines())
    if "RssAnon" not in status:
        raise ProcessLookupError(pid)
    return {
        "connections": targets[True],
        "descriptors": targets.total(),
        "threads": int(status["Threads"]),
        "bytes of memory": 1024 * sum(int(status[name].split()[0]) for name in ("RssAnon", "VmSwap")),
    }
