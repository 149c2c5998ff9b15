"""The states from which sequences of steps start.

In a real chain, a change is nearly always waiting for a window somewhere, so most of these states have one.
"""

from tests.simulation.chain import document, registry

OVERLAP = 0.15
"""The probability of each further state. Real chains are often in several at once."""
JAMS = 0.4
"""The probability that the printers fail while a change waits."""
WINDOW = "--window 22:00-05:00"
FIRST_STAGES = ("site:b1", "label:ring=pilot", "1")


def possible(world):
    """Return the starting states that a chain can reach."""
    branch = world.branches["b1"]
    needs = {
        "failed over": branch.databases > 0 and branch.servers > 1,
        "rotation waiting": world.chain.secrets,
        "staged": len(world.branches) > 1,
        "signs waiting": world.chain.applications,
        "both waiting": world.chain.applications,
        "port waiting": world.chain.applications and world.chain.calls,
        "restored": world.chain.applications and world.chain.coordinators == 1,
    }
    return [name for name in ROUTES if needs.get(name, True)]


def reach(generator, start):
    """Draw the document's settings, and reach a starting state."""
    rng, world = generator.rng, generator.world
    for name, probability in (("set_rollout", 0.3), ("omit", 0.2), ("omit", 0.2)):
        if rng.random() < probability:
            generator.take_unfamiliar(name, options="", release=0)
            generator.take("settle")
    for name in possible(world) if start != "quiet" else ():
        if name == start or (name in OVERLAPPING and rng.random() < OVERLAP):
            ROUTES[name](generator)
            generator.take("settle")
    if registry.is_waiting(world) and world.branches["b1"].printers and rng.random() < JAMS:
        generator.take("jam_printers", site="b1")
        generator.take("settle", most=0)
    if not world.sight.servers:
        generator.take("settle", most=0)


def _fail_over(generator):
    if len(document.roles_like(generator.world.document, "db", "b1")) < 2:
        generator.take("add_standby", site="b1", options="--now")
        generator.take("settle", least=10)
    generator.take("switch_over", site="b1")


def _window_option(generator):
    """Return the option with which the next change waits. Most chains get their windows from the document instead."""
    wanted = generator.world.document
    if "window" in wanted.get("rollout", {}) or wanted["sites"]["b1"].get("window"):
        return ""
    if generator.rng.random() < 0.3:
        return WINDOW
    for site in generator.world.branches:
        generator.take("set_site_window", site=site)
    return ""


def _revert_option(generator, probability):
    return " --auto-revert --stage-time 3s" if generator.rng.random() < probability else ""


def _hold_release(generator):
    if generator.rng.random() < 0.2:
        generator.take("freeze", site="b1")
        generator.take("release", options="--skip-frozen")
    else:
        generator.take("release", options=_window_option(generator))


def _hold_staged_release(generator):
    rng = generator.rng
    options = f"--stages {rng.choice(FIRST_STAGES)},rest --by {rng.choice(('site', 'site', 'server'))}"
    revert = _revert_option(generator, 0.6) or " --stage-time 3s"
    generator.take("release", options=f"{options}{revert} {_window_option(generator)}".strip())


def _hold_rotation(generator):
    generator.take("rotate", site="b1", program="shop", options=_window_option(generator))


def _hold_broken_release(generator):
    options = _window_option(generator) + _revert_option(generator, 0.3)
    generator.take("release_broken", options=options.strip(), noticed=0)


def _hold_signs(generator):
    rng = generator.rng
    stages = f"--stages {rng.choice(FIRST_STAGES)},rest --stage-time 3s " * (rng.random() < 0.5)
    if rng.random() < 0.5:
        generator.take("set_signs_rollout", settings="window")
        window = ""
    else:
        window = _window_option(generator)
    name = "release_signs" if rng.random() < 0.75 else "release_broken_signs"
    generator.take(name, options=f"{stages}{window}{_revert_option(generator, 0.3)}".strip())


def _hold_both(generator):
    first = generator.rng.choice((_hold_release, _hold_staged_release, _hold_broken_release))
    for hold in generator.rng.sample((first, _hold_signs), 2):
        hold(generator)
        generator.take("settle")


def _hold_port(generator):
    generator.take("change_port", options=_window_option(generator), release=generator.rng.randrange(2))


def _restore(generator):
    """The backup is older than the last release, so the restore adopts a revision without source files."""
    if generator.rng.random() < 0.5:
        _hold_signs(generator)
    else:
        generator.take("release_signs", options="--now")
    generator.take("settle")
    generator.take("restore")


def _pause_release(generator):
    """The operator pauses a rollout, or its failure stops it."""
    if generator.rng.random() < 0.5:
        generator.take("release_broken", options=generator.rng.choice(("--now", "--now --stages 1,rest")))
    else:
        generator.take("release", options="--now --stages 1,rest --stage-time 20s")
        generator.take("wait", seconds=3)
        generator.take("steer", how="pause")


def _cut_line(generator):
    site = registry.site(generator.draw())
    generator.take("cut_line", site=site)
    generator.take("wait", seconds=6)
    return site


def _owe_fix(generator):
    _window_option(generator)
    generator.take("hotfix", site=_cut_line(generator))


ROUTES = {
    "failed over": _fail_over,
    "rotation waiting": _hold_rotation,
    "waiting": _hold_release,
    "staged": _hold_staged_release,
    "broken release waiting": _hold_broken_release,
    "signs waiting": _hold_signs,
    "both waiting": _hold_both,
    "port waiting": _hold_port,
    "restored": _restore,
    "paused": _pause_release,
    "fix owed": _owe_fix,
    "offline": _cut_line,
    "quiet": None,
}
OVERLAPPING = frozenset({"failed over", "rotation waiting", "waiting", "offline"})
