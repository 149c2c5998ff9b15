"""Runs a head office and five branches behind NAT, with one role and one folder for each mechanism, and with the
product's own delays. It also plays the world around them: customers, a shared database, and machines that crash.
"""

import collections
import contextlib
import http.client
import json
import os
import socket
import subprocess
import sys
import threading
import time

from tests.drill import chain as chains
from tests.drill import network
from tests.drill.outages import mechanisms, service

SITES = tuple(f"shop{number}" for number in range(1, 6))
ADDRESSES = {site: network.address(site, number) for number, site in enumerate(SITES, 2)}
REQUESTS_PER_S = 2
PATIENCE_S = 2.0
QUERIES_PER_S, LOAD_S = 6, 5.0  # the database's capacity, and the time over which it is measured
BOOT_S = 20.0


def in_background(work, *arguments):
    threading.Thread(target=work, args=arguments, daemon=True).start()


class Fleet(chains.Chain):
    def __init__(self, program, root, names, *, verbose):
        super().__init__(program, root, verbose=verbose)
        del self._environment["TIERCAST_QUICK_READINESS"]
        self._ports = {name: port for port, name in enumerate(names, 8001)}
        self._released = {name for name in names if mechanisms.ALL[name].is_release}
        self.requests = {(name, site): [] for name in names for site in SITES}
        """The time of each customer's request, and whether it got the correct response in time."""

    def start(self):
        self.start_head_office()
        for name in self._ports.keys() - self._released:
            self.must(*self.prepare_write(name, "old"))
        self._must_apply()
        for number, site in enumerate(SITES, 2):
            network.add_site(site, number)
            network.add_machine(f"{site}-a", site, number)
            self.join(f"{site}-a")
            in_background(self._crash_on_demand, site)
        in_background(_serve_database)
        for name, site in self.requests:
            in_background(self._visit, name, site)
        self.wait_until_healthy()

    def _must_apply(self):
        self.must(*self._prepare_release(), "--wait", "none")
        time.sleep(3)  # the head office gets a relay, and restarts its web role
        self.wait_for_head_office()

    def _prepare_release(self, changed=""):
        """Return the command that applies the document in which only the role `changed` has the new rule."""
        roles = {name: {"type": "process", "params": self._describe_role(name, changed)} for name in self._ports}
        shop = {"roles": roles, "servers": {"a": {"address": "{var:address}", "roles": list(roles)}}}
        document = {
            "schema": "tiercast/2",
            "keys": {"publish": [f"{name}/" for name in roles]},
            "site_templates": {"shop": shop},
            "sites": {site: {"like": "shop", "variables": {"address": ADDRESSES[site]}} for site in SITES},
        }
        (self.root / "shops.json").write_text(json.dumps(document), encoding="utf-8")
        return "apply", "shops.json", "--yes"

    def _describe_role(self, name, changed):
        port, fault = self._ports[name], mechanisms.ALL[name].fault
        environment = {"FAULT": fault, "PORT": str(port), "JOURNAL": str(self._journal(name, "{site}"))}
        if name in self._released:
            rule = {"environment": environment | {"RULE": "new" if name == changed else "old"}}
        else:
            rule = {"environment": environment, "settings": f"{name}/", "settings_keep_names": True}
        return {
            "command": [os.path.realpath(sys.executable), "-IS", service.__file__],
            **rule,
            "ready": {"http": {"port": port, "path": "/health"}},
            "metrics": {"port": port},
        }

    def _journal(self, name, site):
        return self.record.journals / f"{name}.{site}.log"

    def read_journal(self, name, site):
        """Return the times and events: `old` or `new` for a start, and `harm`."""
        lines = self._journal(name, site).read_text(encoding="utf-8").splitlines()
        return [(float(at), event) for at, event in map(str.split, lines)]

    def prepare_write(self, name, rule):
        """Return the command that writes the old or the new rule. The old one always comes from a file."""
        mechanism = mechanisms.ALL[name]
        if mechanism.is_release:
            return self._prepare_release(name if rule == "new" else "")
        entries = service.LIST_LIMIT * 3 // (2 if rule == "new" else 4) if mechanism.fault == "overflow" else 0
        value = rule + " entry" * entries
        if mechanism.is_generated and rule == "new":
            return "python", "-c", f"import tiercast; tiercast.Client().put('{name}/RULE', '{value}')"
        (self.root / f"{name}.json").write_text(json.dumps({"RULE": value}), encoding="utf-8")
        return "kv", "apply", f"{name}.json", f"{name}/", "--yes"

    def has_stored_new_rule(self, name):
        if name in self._released:
            return '"RULE": "new"' in self.must("show", "active", "--document")
        return self.must("kv", "get", f"{name}/RULE").startswith("new")

    def wait_until_healthy(self):
        def is_healthy():
            return all(own and own[-1][1] for own in self.requests.values()) and not self.run("status").returncode

        if not chains.until(is_healthy, 300):
            raise chains.SetupError("the branches do not become healthy")

    def repair(self, name):
        """Do what would take a visit to each branch."""
        no_wait = ("--wait", "none") if name in self._released else ("--no-wait",)
        self.must(*self.prepare_write(name, "old"), "--urgent", *no_wait)
        for site in SITES:
            commands = f"link set eth0 up\nroute replace default via {service.GATEWAY}\n"
            subprocess.run(["ip", "-netns", f"{site}-a", "-batch", "-"], input=commands, text=True, check=True)
        self.wait_until_healthy()

    def _visit(self, name, site):
        network.enter(site)
        while True:
            began_at, body = time.monotonic(), b""
            connection = http.client.HTTPConnection(ADDRESSES[site], self._ports[name], timeout=PATIENCE_S)
            with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
                connection.request("GET", "/")
                body = connection.getresponse().read()
            self.requests[name, site].append((began_at, body == service.CORRECT))
            time.sleep(max(0.0, began_at + 1 / REQUESTS_PER_S - time.monotonic()))

    def _crash_on_demand(self, site):
        """A machine that crashes closes no connection."""
        requests = [self._journal(name, site).with_suffix(".panic") for name in self._ports]
        while True:
            if found := next((one for one in requests if one.exists()), None):
                network.block_line_of(site, [ADDRESSES[site]])
                self.power_off(f"{site}-a")
                found.unlink()
                time.sleep(BOOT_S)
                network.block_line_of(site, [])
                self.power_on(f"{site}-a")
            time.sleep(0.2)


def _serve_database():
    """Fail all queries while there are too many."""
    network.enter(network.HEAD_OFFICE)
    queries = collections.deque(maxlen=int(QUERIES_PER_S * LOAD_S) + 1)
    with socket.create_server(service.DATABASE) as listener:
        while True:
            with listener.accept()[0] as connection, contextlib.suppress(OSError):
                connection.settimeout(1)
                if is_query := connection.recv(1) == b"q":
                    queries.append(time.monotonic())
                is_overloaded = is_query and len(queries) == queries.maxlen and queries[-1] - queries[0] < LOAD_S
                connection.sendall(b"-" if is_overloaded else b"+")
