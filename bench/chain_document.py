"""A `tiercast/2` document for `bench documents`: sites of ten servers with five roles on each."""

import json

import msgspec

from tiercast_core.document import model

SITE_SERVERS = 10
_COMMON = """\
schema: tiercast/2
general: {master_domain: acme}
domains: {acme: {fqdn: acme.example}, branch: {fqdn: branch.acme.example}}
variables: {tax: "19", version: "1"}
templates:
  pg: {type: process, params: {command: [postgres, -h, "{address}"], ready: {tcp: 5432}, stateful: true}}
  shop:
    type: process
    params:
      command: [shop, --release, "{var:version}"]
      environment: {DB: "{address:pg}", TAX: "{var:tax}"}
  web:
    type: process
    params:
      command: [nginx, -c, "{files}/nginx.conf"]
      files:
        nginx.conf:
          template: |
            upstream shops {
            {% for shop in roles(like="shop") %}
              server {{ shop.address }}:8000;
            {% endfor %}
            }
  worker: {type: process, params: {command: [worker, --release, "{var:version}", --site, "{site}"]}}
roles:
  agent: {type: process, run_on: all, params: {command: [agent, "{server}"]}}
"""


def text(servers: int) -> str:
    """Return a document with this many servers, rounded down to whole sites."""
    keys = [f"s{number}" for number in range(SITE_SERVERS)]
    roles: dict[str, dict[str, str]] = {"ic": {"type": "ic"}, "pg": {"like": "pg"}, "web": {"like": "web"}}
    structure = {key: [name] for key, name in zip(keys, roles, strict=False)}
    for key in keys:
        placed = structure.setdefault(key, [])
        for like in ("shop", "worker", "worker", "worker")[: 4 - len(placed)]:
            placed.append(f"{like}-{key}-{len(placed)}")
            roles[placed[-1]] = {"like": like}
    template = {"type": "communication", "domains": ["branch"], "roles": roles, "structure": structure}
    lines = [f"site_templates: {json.dumps({'branch': template})}", "sites:"]
    for site in range(max(1, servers // SITE_SERVERS)):
        addresses = ", ".join(f"{key}: 10.{site // 250}.{site % 250}.{host}" for host, key in enumerate(keys, 1))
        own = _HEAD_OFFICE if site == 0 else ', variables: {tax: "7"}' * (site % 10 == 2)
        lines.append(f"  b{site:04}: {{like: branch, servers: {{{addresses}}}{own}}}")
    return _COMMON + "\n".join(lines) + "\n"


_HEAD_OFFICE = (
    ", type: master_communication, domains: [acme]"
    ", roles: {mic: {type: mic}, dc: {type: dc}, ws: {type: ws}}, structure: {s0: [mic, dc, ws]}"
)


def renumbered(document: model.Document) -> model.Document:
    """Return the document with a new address for every server outside the head office."""
    servers = {
        name: server
        if name.startswith("b0000")
        else msgspec.structs.replace(server, interfaces={"lan": f"11{server.interfaces['lan'][2:]}"})
        for name, server in document.servers.items()
    }
    return msgspec.structs.replace(document, servers=servers)
