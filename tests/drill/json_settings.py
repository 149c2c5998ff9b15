"""A role gets its folder of settings as one JSON variable."""

import time

from tests.drill import chain as chains
from tests.drill import changes, kiosks
from tests.drill.steps import step


def _choices(chain):
    is_thawed = time.monotonic() >= chain.notes.get("frozen", 0)
    return [(name,) for name in chain.branches if is_thawed and chain.is_calm(name)]


@step(_choices)
def pass_settings_as_json(chain, name):
    """A list and the spelling of a name reach the program, also after a change. The log names an unusable key."""
    command = ["sh", "-c", 'printf %s "$NODE_CONFIG" > "$0"; exec sleep infinity', f"{chain.root}/json-{{server}}"]
    params = {"command": command, "settings": "flags/json/", "settings_json": "NODE_CONFIG"}
    files = [chain.root / f"json-{server}" for server in chain.branches[name].servers]
    chain.must("kv", "put", "flags/json/urls/defaultZone", "[]", *chain.no_wait)
    if not changes.set_role(chain, name, "json", {"type": "process", "run_on": "all", "params": params}):
        return
    chain.must("kv", "put", "flags/json/urls/defaultZone", value := f'["a",{time.monotonic_ns()}]', *chain.no_wait)
    wanted = f'{{"urls":{{"defaultZone":{value}}}}}'
    if not chains.until(
        lambda: all(one.exists() and one.read_text("utf-8") == wanted for one in files), kiosks.RECOVERY_S
    ):
        chain.record.violations.append(f"keys: the programs of {name} have not got {wanted}")
    chain.must("kv", "put", "flags/json/urls", "x", *chain.no_wait)
    role = f"{chain.branches[name].servers[0]}-json"
    if not chains.until(lambda: "is both a key and a folder" in chain.run("logs", role).stdout, kiosks.RECOVERY_S):
        chain.record.violations.append(f"keys: the log of {role} does not name the key that the role cannot take")
    chain.must("kv", "del", "flags/json/urls", *chain.no_wait)
    changes.set_role(chain, name, "json", None)
