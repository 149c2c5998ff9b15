"""A kiosk gets its settings through the parameter `settings`, and some values keep it from working.

The kiosk's only key names its behaviour, followed by the time of the change. The kiosks take turns from the moment at
which a site gets its second one.
"""

import functools
import math
import pathlib
import signal
import socket

import msgspec

from tests.simulation.chain import document, programs, registry
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux import launcher
from tests.simulation.linux.kernel import KERNEL

KIOSK, IDLE_CHECK, FOLDER, PORT = "kiosk", "kiosk-idle", "flags/kiosk/", 9300
START_S, LATE_EXIT_S, START_TIMEOUT_S = 10.0, 30.0, 40
RECOVERY_S = 180.0  # for a failed attempt, a start with the last good values, and the longest delay after a crash
STABLE_S = 60.0
ON_START = "kiosk start"  # the note with a function that is called with each run
BEHAVIOURS = ("good", "exits", "exits_late", "hangs")


class Run(msgspec.Struct):
    server: str
    disk: object
    value: str
    process: object
    ready_at: float = math.inf
    ended_at: float = math.inf

    @property
    def serves(self):
        return self.value.startswith("good") and self.ready_at <= KERNEL.now and self.process.is_alive


def _runs(world, server=None):
    return [run for run in world.notes.setdefault(KIOSK, []) if server in {None, run.server}]


def _servers(world):
    placed = document.places(world.document)
    return [server for role, (_, server) in placed.items() if world.document["roles"][role].get("like") == KIOSK]


def _has_kiosks(world, **_arguments):
    return bool(_servers(world))


@registry.at_founding
def install_kiosk(world):
    for name, start in ((KIOSK, _start), (IDLE_CHECK, _check_idle)):
        pathlib.Path("bin", name).touch(0o755)
        pathlib.Path("bin", name).write_text("#!/bin/sh\n")
        launcher.PROGRAMS[name] = functools.partial(start, world)


def _check_idle(world, process, _command):
    KERNEL.after(0.05, KERNEL.end, process, int(KERNEL.now < world.notes.get(IDLE_CHECK, 0.0)), process=process)


def _start(world, process, _command):
    name, value = process.machine.name, process.environment.get("FLAGS_KIOSK_MODE", "")
    run = Run(name, getattr(world.servers.get(name), "disk", None), value, process)
    world.notes.setdefault(KIOSK, []).append(run)
    world.tell(f"{name}: the kiosk starts with {value!r}")
    programs.run_check(_check_value, world, value)
    if ON_START in world.notes:
        KERNEL.after(0.0, world.notes[ON_START], run)

    def become_ready():
        listener = socket.socket()
        listener.bind((process.environment["TIERCAST_ADDRESS"], PORT))
        listener.listen()
        run.ready_at = KERNEL.now

    process.handlers[signal.SIGTERM] = lambda: KERNEL.after(0.2, KERNEL.end, process, 0, process=process)
    process.at_exit[KIOSK] = lambda: setattr(run, "ended_at", KERNEL.now)
    behaviour = "exits" if process.environment["BROKEN"] == "1" else value.partition(" ")[0]
    if behaviour in {"good", "exits_late"}:
        KERNEL.after(START_S, become_ready, process=process)
    if behaviour.startswith("exits"):
        KERNEL.after(LATE_EXIT_S if behaviour == "exits_late" else 2.0, KERNEL.end, process, 1, process=process)


def _check_value(world, value):
    if value not in world.notes["kiosk values"]:
        raise BrokenPromiseError("keys", f"a kiosk starts with {value!r}, which nobody has written")


def _write(world, behaviour):
    value = f"{behaviour} {KERNEL.now:.1f}"
    world.notes.setdefault("kiosk values", []).append(value)
    return not world.tiercast("kv", "put", f"{FOLDER}mode", value, "--urgent", "--no-wait").status


@registry.action(weight=2, needs=lambda draw: draw.chain.keys, server=registry.server)
def add_kiosk(world, server):
    def add(wanted):
        params = {
            "command": [f"{document.BIN}/{KIOSK}"],
            "environment": {"BROKEN": "0"},
            "settings": FOLDER,
            "ready": {"tcp": PORT, "interval": "1h"},
            "restart_when": {"exec": [f"{document.BIN}/{IDLE_CHECK}"], "give_up": "60s"},
            "start_timeout": f"{START_TIMEOUT_S}s",
        }
        wanted["templates"].setdefault(KIOSK, {"type": "process", "params": params})
        document.place(wanted, f"{KIOSK}-{server}", server, {"like": KIOSK})

    is_free = document.site_of(world.document, server) and f"{KIOSK}-{server}" not in world.document["roles"]
    if "keys" in world.document and is_free and _write(world, "good"):
        world.apply(add)
        world.at_end(lambda: _check_recovery(world))


def _check_recovery(world):
    """A kiosk that has once worked for a minute on its disk serves again without the operator."""

    def down():
        stable = (run for run in _runs(world) if min(run.ended_at, KERNEL.now) - run.ready_at > STABLE_S + 1)
        proven = {run.server for run in stable if run.disk == getattr(world.servers.get(run.server), "disk", None)}
        return [name for name in _servers(world) if name in proven and not any(r.serves for r in _runs(world, name))]

    if not world.wait_for(RECOVERY_S, lambda: not down()):
        raise BrokenPromiseError("P7", f"the kiosks of {down()} stay down because of their settings")
    if _write(world, "good"):  # the chain must end without a warning
        world.wait(2 * START_S)
        sites = [document.site_of(world.document, name) for name in _servers(world)]
        if len(set(sites)) < len(sites):
            _check_turns_end(world)


def _check_turns_end(world):
    def behind():
        newest = world.notes["kiosk values"][-1]
        serving = (run for name in _servers(world) for run in _runs(world, name) if run.serves)
        return [run.server for run in serving if run.value != newest]

    if not world.wait_for(RECOVERY_S, lambda: not behind()):
        listed = world.tiercast("kv", "readers", FOLDER, "-o", "json").json()["readers"]
        if queued := [one["role"] for one in listed if "after a report" not in one["postponed"] and one["awaits_turn"]]:
            raise BrokenPromiseError("P7", f"{queued} never get their turn")
    world.wait(2 * START_S)


@registry.action(weight=6, when=_has_kiosks, often=registry.together_with("add_kiosk"), what=BEHAVIOURS)
def change_kiosk_settings(world, what):
    if _has_kiosks(world):
        _write(world, what)


@registry.action(weight=0, value=(0,))
def restore_kiosk_settings(world, value):
    """For stories: write the value of this number again."""
    world.tiercast("kv", "put", f"{FOLDER}mode", world.notes["kiosk values"][value], "--urgent", "--no-wait", must=True)


@registry.action(weight=0, server=registry.server, value=(0,))
def expect_saved_kiosk_settings(world, server, value):
    """For stories: the server has saved the value of this number, and no other."""
    (file,) = (world.servers[server].directory / "settings").iterdir()
    if (saved := [one for one in world.notes["kiosk values"] if one in file.read_text()]) != [
        world.notes["kiosk values"][value]
    ]:
        raise BrokenPromiseError("story", f"{server} has saved {saved}")


@registry.action(weight=2, when=_has_kiosks, options=registry.options)
def release_kiosk(world, options):
    _release(world, options, "0")


def _release(world, options, broken):
    environment = {"VERSION": str(world.number), "BROKEN": broken}
    if _has_kiosks(world):
        world.apply(lambda wanted: wanted["templates"][KIOSK]["params"].update(environment=environment), options)


@registry.action(weight=0, options=("",))
def break_kiosk(world, options):
    """For stories: release a version that fails with any values."""
    _release(world, options, "1")


@registry.action(weight=0, seconds=(30,))
def occupy_kiosks(world, seconds):
    """For stories: the kiosks' `restart_when` check fails for a time."""
    world.notes[IDLE_CHECK] = KERNEL.now + seconds


@registry.action(weight=0)
def unset_kiosk_timeout(world):
    """For stories: the kiosks get the default `start_timeout`."""
    world.apply(lambda wanted: wanted["templates"][KIOSK]["params"].pop("start_timeout"))


@registry.action(weight=0, folder=(FOLDER,))
def move_kiosk_settings(world, folder):
    """For stories: give the kiosks another folder."""
    world.apply(lambda wanted: wanted["templates"][KIOSK]["params"].update(settings=folder))


@registry.action(weight=0, server=registry.server)
def kill_kiosk(world, server):
    """For stories: the kiosk crashes for a reason other than its settings."""
    KERNEL.end(_runs(world, server)[-1].process, -signal.SIGKILL)


@registry.action(weight=0, server=registry.server)
def restart_kiosk(world, server):
    """For stories."""
    world.tiercast("restart", f"{KIOSK}-{server}", "--yes", must=True)


@registry.action(weight=0, server=registry.server)
def remove_kiosk(world, server):
    """For stories: the server deletes the saved values with their role."""
    saved = world.servers[server].directory / "settings"
    had_values = any(saved.iterdir())
    world.apply(lambda wanted: document.remove_role(wanted, f"{KIOSK}-{server}"), "--allow-removals 1")
    if not (had_values and world.wait_for(30.0, lambda: not any(saved.iterdir()))):
        raise BrokenPromiseError("story", f"{server} has not saved the kiosk's values, or has kept them")


@registry.action(weight=0, server=registry.server, value=(0,), starts=(0,))
def expect_kiosk(world, server, value, starts):
    """For stories: the kiosk serves with the value of this number, counted from 0, after this many starts."""
    runs, wanted = _runs(world, server), world.notes["kiosk values"][value]
    if not (runs[-1].serves and runs[-1].value == wanted and len(runs) == starts):
        raise BrokenPromiseError("story", f"the kiosk has started with {[run.value for run in runs]}")


@registry.action(weight=0, down=(1,), tried=(1,))
def expect_kiosk_turns(world, down, tried):
    """For stories: at most this many kiosks were down together since the last call, and so many have tried the newest
    value.
    """
    since, world.notes["kiosk turns"] = world.notes.get("kiosk turns", KERNEL.now), KERNEL.now
    ends = (run.ended_at for run in _runs(world) if since <= run.ended_at < math.inf)
    serving = (sum(run.ready_at <= moment < run.ended_at for run in _runs(world)) for moment in ends)
    most_down = len(_servers(world)) - min(serving, default=len(_servers(world)))
    triers = {run.server for run in _runs(world) if run.value == world.notes["kiosk values"][-1]}
    if (most_down, len(triers)) != (down, tried):
        raise BrokenPromiseError("story", f"{most_down} kiosks were down together, and {triers} have tried the value")


@registry.action(weight=0, state=("current",), warns=(0,))
def expect_kiosk_report(world, state, warns):
    """For stories: what `kv readers` says about the kiosks, and whether `status` agrees and has a warning."""
    listed = world.tiercast("kv", "readers", FOLDER, "-o", "json").json()["readers"]
    states = {"postponed" if one.get("postponed") else one["state"] for one in listed}
    status = world.tiercast("status", "-o", "json", quiet=True).json()
    problems, causes = status["problems"], [one for site in status["sites"] for one in site.get("old_settings", ())]
    word = {"postponed": f"postpones the settings in /kv/{FOLDER}: the ", "rejected": "has rejected"}.get(state)
    if (word and not any(word in one for one in causes)) or (state == "current" and causes):
        raise BrokenPromiseError("story", f"the kiosks should be {state}, but the status says {causes}")
    if any("restart_when" in one for one in causes):
        raise BrokenPromiseError("story", f"the status quotes the output of a check: {causes}")
    has_warning = any(FOLDER in str(one) and one["kind"] == "role" for one in problems)
    if states != {state} or has_warning != bool(warns):
        raise BrokenPromiseError("story", f"the kiosks are {states}, and the problems are {problems}")
