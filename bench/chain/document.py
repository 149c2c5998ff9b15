"""The `tiercast/2` document of `bench chain`: a head office, two branches that run, and branches of ten servers that
are only described.
"""

import json
from collections.abc import Sequence
from typing import Any

from bench.demo import addresses

HEAD_OFFICE = addresses.ServerAddress("office", "central", "127.0.36.1")
CHANGED_RELAY = addresses.ServerAddress("north-s1", "north", "127.0.37.1")
CHANGED_SERVER = addresses.ServerAddress("north-s2", "north", "127.0.37.2")
OTHER_RELAY = addresses.ServerAddress("south-s1", "south", "127.0.38.1")
OTHER_SERVER = addresses.ServerAddress("south-s2", "south", "127.0.38.2")
CHANGED_SITE, OTHER_SITE = (CHANGED_RELAY, CHANGED_SERVER), (OTHER_RELAY, OTHER_SERVER)
RUNNING = {place.name: place for place in (HEAD_OFFICE, *CHANGED_SITE, *OTHER_SITE)}
RUNNING_SITES = 3
SITE_SERVERS = 10
PROGRAM = "sleep"
_PROGRAMS = 4
_SETTINGS = "tax={var:tax}\nlisten={address}\n" + "".join(f"option{number}=value{number}\n" for number in range(20))


def text(sites: int, tax: int) -> str:
    """Return the document with this many sites. The variable `tax` is set for one branch only."""
    described = {
        f"b{number}": {"like": "branch", "variables": {"store": str(number)}} for number in range(sites - RUNNING_SITES)
    }
    core = {"mic1": "mic", "dc1": "dc", "ws1": "ws", "ic1": "ic"}
    params = {
        "command": [PROGRAM, "1000000"],
        "environment": {"STORE": "{var:store}", "SITE": "{site}", "RELAY": "{address:ic}"},
        "files": {"app.conf": _SETTINGS},
        "reload": "SIGCONT",
        "applied": ["true"],
        "ready": {"after": "0s"},
    }
    return json.dumps(
        {
            "schema": "tiercast/2",
            "general": {"master_domain": "acme"},
            "domains": {"acme": {"fqdn": "acme.example"}, "branch": {"fqdn": "branch.acme.example"}},
            "variables": {"tax": "19", "store": "none"},
            "templates": {"program": {"type": "process", "params": params}},
            "site_templates": {"branch": _template(SITE_SERVERS), "small": _template(len(CHANGED_SITE))},
            "sites": {
                HEAD_OFFICE.site: {"type": "master_communication", "domains": ["acme"]},
                CHANGED_RELAY.site: {
                    "like": "small",
                    "servers": _addresses(CHANGED_SITE),
                    "variables": {"tax": str(tax)},
                },
                OTHER_RELAY.site: {"like": "small", "servers": _addresses(OTHER_SITE)},
                **described,
            },
            "servers": {HEAD_OFFICE.name: {"interfaces": {"lan": HEAD_OFFICE.address}}},
            "roles": {name: {"type": kind} for name, kind in core.items()},
            "structure": {HEAD_OFFICE.site: {HEAD_OFFICE.name: list(core)}},
        }
    )


def _template(servers: int) -> dict[str, Any]:
    """Return the template of a branch whose first server runs the relay, and whose other servers run the programs."""
    programs = {f"s{host}": [f"app{host}x{number}" for number in range(_PROGRAMS)] for host in range(2, servers + 1)}
    roles = {name: {"like": "program"} for placed in programs.values() for name in placed}
    return {
        "type": "communication",
        "network": "private",
        "domains": ["branch"],
        "servers": {f"s{host}": f"127.0.39.{host}" for host in range(1, servers + 1)},
        "roles": {"ic": {"type": "ic"}, **roles},
        "structure": {"s1": ["ic"], **programs},
    }


def _addresses(site: Sequence[addresses.ServerAddress]) -> dict[str, str]:
    return {f"s{host}": place.address for host, place in enumerate(site, 1)}
