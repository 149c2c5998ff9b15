"""A branch keeps a file up to date with `kv render`, through an outage of its line and a power cut."""

import uuid

from tests.drill import chain as chains
from tests.drill import faults
from tests.drill.steps import step

KEY = "flags/banner"


def _calm_branches(chain):
    return [(name,) for name in chain.branches if chain.is_calm(name) and chain.offers("kv", "render")]


@step(_calm_branches)
def render_file_offline(chain, name):
    server, value = chain.branches[name].servers[-1], uuid.uuid4().hex
    template, file = chain.root / "banner.j2", chain.root / f"banner-{value}"
    template.write_text(f"{{{{ key('{KEY}') }}}}", encoding="utf-8")
    chain.must("kv", "put", KEY, value)
    if not chains.until(lambda: chain.run("kv", "get", KEY, on=server).stdout.strip() == value, 90):
        chain.record.violations.append(f"P7: {server} has not received {KEY}")
        return
    faults.line(chain, name, "cut")
    faults.power_cut(chain, server)
    faults.power_on(chain, server)
    chains.until(lambda: not chain.run("kv", "render", template, file, on=server).returncode, 90)
    if not file.exists() or file.read_text(encoding="utf-8") != value:
        chain.record.violations.append(f"P7: {server} cannot render {KEY} while it is offline")
    faults.reconnect(chain, name)
