"""A branch keeps a file up to date with `kv render`, through an outage of its line and a power cut, and its nginx
rejects a wrong value.
"""

import json
import shutil
import time
import uuid

from tests.drill import chain as chains
from tests.drill import changes, faults
from tests.drill.steps import step

KEY, FOLDER = "flags/banner", "flags/web/"
NGINX = "pid {root}/web.pid; events {{ worker_connections {{{{ key('flags/web/connections') }}}}; }}"


def _calm_branches(chain):
    return [(name,) for name in chain.branches if chain.is_calm(name)]


@step(_calm_branches)
def render_file_offline(chain, name):
    server, value = chain.branches[name].servers[-1], uuid.uuid4().hex
    template, file = chain.root / "banner.j2", chain.root / f"banner-{value}"
    template.write_text(f"{{{{ key('{KEY}') }}}}", encoding="utf-8")
    chain.must("kv", "put", KEY, value, *chain.no_wait)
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


def _with_nginx(chain):
    has_nginx = shutil.which("nginx")
    return [one for one in _calm_branches(chain) if has_nginx and time.monotonic() >= chain.notes.get("frozen", 0)]


def _apply(chain, connections, *options):
    (chain.root / "web.json").write_text(json.dumps({"connections": connections}), encoding="utf-8")
    (chain.root / "web.schema.json").write_text('{"properties": {"connections": {"type": "string"}}}', encoding="utf-8")
    return chain.run(
        "kv", "apply", "web.json", FOLDER, "--schema", "web.schema.json", "--yes", *(options or chain.no_wait)
    )


@step(_with_nginx)
def stage_wrong_nginx_value(chain, name):
    """The schema accepts the value, so only `nginx -t` at the branch can take the change back."""
    template, file = chain.root / "web.j2", chain.root / "web-{server}.conf"
    template.write_text(NGINX.format(root=chain.root), encoding="utf-8")
    command = [chain.program, "kv", "render", "--local", "--watch", "--acknowledge", FOLDER, template, file]
    params = {"command": [*map(str, command), "--check", "nginx -e stderr -t -c {file}"]}
    role = {"type": "process", "run_on": "all", "params": params}
    if _apply(chain, "100").returncode or not changes.set_role(chain, name, "web", role):
        return
    if not _apply(chain, "200", "--wait", "--min-programs", len(chain.branches[name].servers)).returncode:
        done = _apply(chain, "many", "--stages", f"site:{name},rest", "--stage-time", "20s")
        is_rejected = done.returncode == changes.FAILED and f"rejected by {name}-" in done.stdout
        if not is_rejected or chain.must("kv", "get", f"{FOLDER}connections").strip() != "200":
            chain.record.violations.append(f"keys: nginx has not stopped a wrong value: {done.stdout}{done.stderr}")
        _apply(chain, "200")  # as a revert in git, which closes the problem
    elif all(map(chain.is_calm, chain.branches)):
        chain.record.violations.append(f"keys: the renderers of {name} have not confirmed a good value")
    changes.set_role(chain, name, "web", None)
