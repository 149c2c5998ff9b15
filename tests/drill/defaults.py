"""The operator applies the document without the head office, the domains, the site types and the relays."""

import json

from tests.drill import changes, network
from tests.drill.steps import always, step


def _shortened(document):
    sites = {name: site for name, site in document["sites"].items() if name != network.HEAD_OFFICE}
    for site in sites.values():
        del site["type"]
        site["roles"] = {key: role for key, role in site["roles"].items() if role.get("type") != "ic"}
        site["structure"] = {
            server: [key for key in keys if key in site["roles"]] for server, keys in site["structure"].items()
        }
    kept = ("schema", "keys", "templates", "exec", "applications")
    return {section: document[section] for section in kept if section in document} | {"sites": sites}


@step(always)
def apply_with_defaults(chain):
    """The short form of the active document describes the same system, so no program may be interrupted."""
    if chain.run("plan", "chain.json", "--detailed-exitcode").returncode:
        return
    short = _shortened(json.loads((chain.root / "chain.json").read_text(encoding="utf-8")))
    (chain.root / "short.json").write_text(json.dumps(short), encoding="utf-8")
    plan = chain.run("plan", "short.json", "--detailed-exitcode")
    assert plan.returncode not in {2, 3}, plan
    with changes.requested(chain) as result:
        result(chain.run("apply", "short.json", "--yes", "--timeout", "20s"))
