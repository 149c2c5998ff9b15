"""The head office has three coordinators, of which the active one fails, and the operator rotates the system's keys."""

import functools

from tests.simulation.chain import document, registry
from tests.simulation.chain.actions import backups, lines, machines, observing
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux.kernel import KERNEL

MOVE_S = 90.0
TAKEOVER_S = 20.0
ROTATION_S = 120.0
NO_ROTATION = "no rotation is in progress"


@registry.at_founding
def _add_coordinators(world):
    addresses = {f"hq{order}": f"10.0.0.1{order}" for order in range(1, world.chain.coordinators + 1)}
    added = list(addresses)[1:]
    if not added:
        return

    def edit(wanted):
        for order, name in enumerate(added, 2):
            wanted["servers"][name] = {"interfaces": {"lan": addresses[name]}}
            wanted["structure"]["hq"][name] = []
            for kind in ("mic", "ws"):
                document.place(wanted, f"{kind}{order}", name, {"type": kind, "order": order})

    def has_moved():
        rollout = world.tiercast("rollout", "-o", "json")
        return rollout.status == 0 and rollout.json()["state"] == "done"

    for name in added:
        world.enroll(world.add_machine(name, "hq", addresses[name]))
    world.wait(3.0)
    world.apply(edit, "--now", must=True)
    if not world.wait_for(MOVE_S, has_moved, pause_s=4.0):
        raise BrokenPromiseError("P7", f"the coordinators are not added: {world.tiercast('rollout').output}")
    world.records.requests.pop(0)  # for the checker, the chain begins with all of its coordinators
    world.records.requests[0].number = 0
    world.tiercast("context", "servers", *(f"https://{one}:8443" for one in addresses.values()), must=True)


def run_on_active(world, *words):
    """Run a command that works only on the active coordinator's machine. Return that server and the output."""
    for server in world.servers_of("hq"):
        result = server.tiercast(*words)
        if result.status == 0:
            return server, result.output
    return None, ""


@registry.fault(
    weight=4,
    needs=lambda draw: draw.chain.coordinators > 1,
    often=lambda _draw: 0.7,
    way=("power", "power", "pause", "cut"),
    seconds=(1000, 12, 45),
)
def lose_active_coordinator(world, way, seconds):
    """P7: if nothing else is wrong at the head office, another coordinator takes over."""
    active, _ = run_on_active(world, "server", "rotation")
    if active is None:
        return
    is_only_fault = not world.records.disturbed(KERNEL.now - TAKEOVER_S, site="hq")
    has_three = (
        '"mic3"' in world.tiercast("show", "active", "--document", quiet=True).output
    )  # a rollback can remove two
    must_take_over = is_only_fault and has_three and not observing.is_migrating(world)
    {
        "power": machines.cut_power,
        "pause": functools.partial(machines.pause, which="all"),
        "cut": functools.partial(lines.unplug, way="both"),
    }[way](world, active.name, seconds)
    if must_take_over and not world.wait_for(TAKEOVER_S, lambda: world.tiercast("history").status == 0, 3.0):
        raise BrokenPromiseError("P7", f"no coordinator has taken over from {active.name}")


@registry.action(what=("keys", "keys", "ca"))
def rotate_keys(world, what):
    """P4: the old key stays while a server is without power. P7: otherwise, and in the end, the rotation finishes."""
    began_at = KERNEL.now
    if run_on_active(world, "server", f"rotate-{what}")[0] is None:
        return
    world.notes[f"rotated {what}"] = True
    backups.back_up(world)
    for server in world.servers.values() if what == "ca" else ():
        vars(server).pop("join_words", None)  # unused join tokens have become invalid
    world.final_checks.append(lambda: _unfinished_rotation(world))
    if not world.records.disturbed(began_at - ROTATION_S):
        await_rotation(world)
        return
    world.wait(10.0)
    shown = run_on_active(world, "server", "rotation")[1]
    for fault in world.records.disturbed(KERNEL.now, only={"power"}):
        if NO_ROTATION in shown and fault.began_at <= began_at and world.servers[fault.server].is_enabled:
            raise BrokenPromiseError("P4", f"the old key was retired while {fault.server} was without power")


def _unfinished_rotation(world):
    shown = run_on_active(world, "server", "rotation")[1]
    return [] if NO_ROTATION in shown else [shown or "no coordinator is active"]


def may_be_rotating_ca(world):
    return "rotated ca" in world.notes and bool(_unfinished_rotation(world))


@registry.action(weight=0)
def await_rotation(world):
    def has_finished_or_is_held():
        shown = "".join(_unfinished_rotation(world))
        return not shown or ("a waiting change" in shown and "automatically" not in shown)

    if not world.wait_for(ROTATION_S, has_finished_or_is_held, pause_s=8.0):
        raise BrokenPromiseError("P7", f"the rotation does not finish: {_unfinished_rotation(world)}")


@registry.action(weight=0)
def open_shops_at_head_office(world):
    def edit(wanted):
        for server in wanted["structure"]["hq"]:
            document.place(wanted, f"shop-{server}", server, {"like": "shop"})

    world.apply(edit, "--now", must=True)


@registry.action(weight=0, options=registry.options)
def release_with_coordinators(world, options):
    """One change restarts the shops and reloads all coordinators."""
    number = world.number

    def edit(wanted):
        wanted["variables"].update(version=str(number))
        for role in wanted["roles"].values():
            if role.get("type") == "mic":
                role["params"] = {"etcd_certificates": False}

    world.apply(edit, options, must=True)
