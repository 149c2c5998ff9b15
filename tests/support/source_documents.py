"""A small `tiercast/2` document, and helpers that compile variations of it."""

import json
from typing import Any

import yaml

from tiercast.api import findings
from tiercast_core.document import expansion, model, reading
from tiercast_core.host import role_types

CATALOGUE = role_types.load()
TEXT = """\
schema: tiercast/2
general: {master_domain: acme}
domains: {acme: {fqdn: acme.example}, branch: {fqdn: branch.acme.example}}
variables: {tax: "19"}
templates:
  pg: {type: process, params: {command: [postgres, -h, "{address}"], ready: {tcp: 5432}, stateful: true}}
  shop: {type: process, params: {command: [shop, --db, "{address:pg}", --tax, "{var:tax}"]}}
site_templates:
  branch:
    type: communication
    domains: [branch]
    roles: {ic: {type: ic, order: 1}, pg: {like: pg}, shop1: {like: shop}, shop2: {like: shop}}
    structure: {a: [ic, shop1], b: [pg, shop2]}
sites:
  hq: {type: master_communication, domains: [acme]}
  b001: {like: branch, servers: {a: 10.1.1.11, b: 10.1.1.12}}
  b002: {like: branch, servers: {a: 10.1.2.11, b: 10.1.2.12}, variables: {tax: "7"}, labels: {ring: pilot}}
servers: {hq1: {interfaces: {lan: 10.0.0.11}}}
roles: {mic1: {type: mic, order: 1}, dc1: {type: dc, order: 1}, ws1: {type: ws, order: 1}, ic1: {type: ic, order: 1}}
structure: {hq: {hq1: [mic1, dc1, ws1, ic1]}}
"""


def parse(text: str) -> Any:
    """Parse YAML with libyaml, because thousands of tests start from the same texts and PyYAML's own parser is slow."""
    return yaml.load(text, yaml.CSafeLoader)


def data(*changes: Any) -> dict[str, Any]:
    """The document with changes merged over it. A change is plain data or YAML."""
    return changed(parse(TEXT), *changes)


def changed(whole: dict[str, Any], *changes: Any) -> dict[str, Any]:
    for change in changes:
        whole = expansion.merge_params(whole, parse(change) if isinstance(change, str) else change)
    return whole


def check_text(text: str) -> reading.Reading:
    return reading.check([reading.Source("system.yaml", text.encode())], CATALOGUE)


def check(*changes: Any) -> reading.Reading:
    return check_data(data(*changes))


def check_data(whole: dict[str, Any]) -> reading.Reading:
    return check_text(json.dumps(whole, indent=1))


def compiled(*changes: Any) -> model.Document:
    result = check(*changes)
    assert result.findings == ()
    return result.document


def roles(*changes: Any) -> dict[str, expansion.PlacedRole]:
    return dict(expansion.expand(compiled(*changes)).roles)


def only_finding(*changes: Any) -> findings.Finding:
    (finding,) = check(*changes).findings
    return finding


def shop(**params: Any) -> dict[str, Any]:
    """A change to the parameters of the template `shop`."""
    return {"templates": {"shop": {"params": params}}}
