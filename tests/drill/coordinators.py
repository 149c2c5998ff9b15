"""The active one of three coordinators fails, or the only coordinator moves to another server."""

import json
import uuid

from tests.drill import chain as chains
from tests.drill import changes, network
from tests.drill.steps import step

MOVE_S = 180
TAKEOVER_S = 60


def add(chain):
    """Add two coordinators to the running system, as the manual describes."""
    for number in (2, 3):
        network.add_machine(f"hq{number}", network.HEAD_OFFICE, number)
        chain.join(f"hq{number}")
        chain.coordinators.append(f"hq{number}")

    def has_moved():
        chain.apply("--now", wait="60s")
        rollout = chain.run("rollout", "-o", "json")
        is_done = rollout.returncode == 0 and json.loads(rollout.stdout)["state"] == "done"
        return is_done and "mic3" in chain.run("roles").stdout

    if not chains.until(has_moved, MOVE_S):
        raise chains.SetupError(f"the coordinators were not added:\n{chain.run('rollout').stdout}")
    addresses = (network.address(network.HEAD_OFFICE, number) for number in (1, 2, 3))
    chain.must("context", "servers", *(f"https://{address}:8443" for address in addresses))


def active(chain):
    """Return the server of the active coordinator, which is the only one on which `server rotation` works."""

    def find():
        return next(
            (one for one in chain.coordinators if not chain.run("server", "rotation", on=one).returncode),
            None,
        )

    if len(chain.coordinators) == 1:
        return chain.coordinators[0]
    found = []
    if not chains.until(lambda: found.append(find()) or found[-1], TAKEOVER_S):
        raise chains.SetupError("no coordinator is active")
    return found[-1]


def _may_move(chain):
    is_calm = not chain.off and all(map(chain.is_calm, chain.branches)) and "frozen" not in chain.notes
    return [()] if is_calm and len(chain.coordinators) == 1 and "moved" not in chain.notes else []


@step(_may_move)
def move_coordinator(chain):
    """The coordinator and the web role move to another server and back, under programs that have `TIERCAST_SERVER`."""
    changes.plain(chain)
    chain.notes["moved"] = spare = "hq-spare"
    network.add_machine(spare, network.HEAD_OFFICE, 2)
    chain.join(spare)
    chain.must("web", "--ca", "ca.pem")
    token = chain.must("admin", "token", "create", "mover", "--scope", "kv:move/:r", "--scope", "reveal:move/")
    variables = {
        "TIERCAST_SERVER": f"https://{network.address(network.HEAD_OFFICE, 1)}:8443",
        "TIERCAST_CA": "ca.pem",
        "TIERCAST_TOKEN": token.split()[-1],
    }
    (chain.root / "move.j2").write_text("{{ key('move/value') }}", encoding="utf-8")
    chain.must("kv", "put", "move/value", "first")
    commands = {
        "move.exec": ("exec", "move/", "--restart", "--", "sh", "-c", "echo $MOVE_VALUE > move.exec; exec sleep 900"),
        "move.render": ("render", "--watch", "move.j2", "move.render"),
        "move.watch": ("watch", "move/value", "--", "sh", "-c", "cat > move.watch"),
    }
    programs = [chain.begin("kv", *words, variables=variables) for words in commands.values()]
    try:
        if _left_behind(chain, commands):
            raise chains.SetupError("the programs do not follow their key")
        for chain.stand_in in (spare, ""):
            moved = chain.apply("--now", "--replace", "--allow-removals", "20", wait=f"{MOVE_S}s")
            if moved.returncode:
                raise chains.SetupError(f"the coordinator has not moved: {moved.stdout}{moved.stderr}")
            if files := _left_behind(chain, commands):
                chain.record.violations.append(f"keys: the move has stranded the programs that write {files}")
                return
    finally:
        for program in programs:
            program.terminate()
            program.wait()
    chain.power_off(spare)
    chain.off.discard(spare)


def _left_behind(chain, files):
    """Write a new value until every file has it, and return the files that do not."""
    value = uuid.uuid4().hex

    def stale():
        chain.run("kv", "put", "move/value", value, *chain.no_wait)
        paths = (chain.root / name for name in files)
        return [path.name for path in paths if not path.exists() or value not in path.read_text(encoding="utf-8")]

    return [] if chains.until(lambda: not stale(), TAKEOVER_S) else stale()


@step(lambda chain: [()] if len(chain.coordinators) > 1 else [], weight=4)
def lose_coordinator(chain):
    """The active coordinator loses power. Another one must take over before it returns."""
    lost = active(chain)
    chain.power_off(lost)
    if not chains.until(lambda: chain.run("history").returncode == 0, TAKEOVER_S):
        chain.record.violations.append(f"P7: no coordinator has taken over from {lost}")
    chain.power_on(lost)
