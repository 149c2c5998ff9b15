"""A second team releases the signs, and each team steers or undoes only its own application."""

from tests.simulation.chain import document, registry, teams
from tests.simulation.chain.actions import changes, hotfixes
from tests.simulation.chain.records import ROLLBACK_TARGET, BrokenPromiseError
from tests.simulation.linux.kernel import KERNEL

FILES = ("section", "section", "whole")
"""Whether a change of the signs is applied with `--app`, or as the whole document."""
SETTINGS = {
    "window": {"window": "05:00-07:00"},
    "night": {"window": "22:00-05:00"},
    "stages": {"rollout": {"stages": ["label:ring=pilot", "rest"], "stage_time": "3s", "auto_revert": True}},
    "replace": {"rollout": {"stages": ["label:ring=pilot", "rest"], "stage_time": "3s", "replace": True}},
    "keep": {"rollout": {"keep": 2, "keep_per": "site"}},
    "none": {},
}


def _has_signs(draw):
    return "sign" in draw.world.document["templates"]


def _are_declared(draw):
    return bool(teams.declared(draw.world.document))


def _scope(world, file):
    return "--app signs" if file == "section" and teams.declared(world.document) else ""


def _application(world, team):
    """Return the option that names a team's application. The shop belongs to `default` until it is declared."""
    return "--app", team if team in teams.declared(world.document) else "default"


def _set_version(world):
    number = world.number
    return lambda wanted: wanted["variables"].update(sign_version=str(number))


@registry.action(weight=6, needs=_has_signs, often=registry.has_windows, file=FILES, options=registry.options)
def release_signs(world, file, options):
    if "sign" in world.document["templates"]:
        world.apply(_set_version(world), f"{_scope(world, file)} {options}")


@registry.action(
    weight=4,
    needs=_has_signs,
    often=registry.has_windows,
    file=FILES,
    options=registry.options,
    noticed=(1, 1, 0),
)
def release_broken_signs(world, file, options, noticed):
    if "sign" in world.document["templates"]:
        changes.apply_broken(world, "sign_version", _set_version(world), f"{_scope(world, file)} {options}", noticed)


@registry.action(weight=4, needs=_has_signs, often=registry.has_windows, site=registry.site, file=FILES)
def change_banner(world, site, file):
    if "sign" in world.document["templates"]:
        hotfixes.fix(world, site, "banner", _scope(world, file))


@registry.action(weight=3, needs=_has_signs, options=registry.options)
def release_both(world, options):
    if "sign" in world.document["templates"]:
        changes.apply(world, _set_version(world), options, release=1)


@registry.action(weight=3, needs=_are_declared, often=registry.has_windows, settings=tuple(SETTINGS), file=FILES)
def set_signs_rollout(world, settings, file):
    if teams.declared(world.document):
        world.apply(lambda wanted: teams.declared(wanted).update(signs=SETTINGS[settings]), _scope(world, file))


@registry.action(
    weight=3,
    needs=lambda draw: teams.SHOP in teams.declared(draw.world.document),
    often=registry.has_windows,
    settings=("window", "night", "none"),
    file=FILES,
)
def set_shop_window(world, settings, file):
    if teams.SHOP in teams.declared(world.document):
        scope = "--app shop" if file == "section" else ""
        world.apply(lambda wanted: teams.declared(wanted).update(shop=SETTINGS[settings]), scope)


@registry.action(
    weight=5,
    needs=lambda draw: draw.chain.calls,
    often=lambda draw: float(_are_declared(draw)),
    file=FILES,
    options=registry.options,
    release=(0, 1),
)
def change_port(world, file, options, release):
    """The shop's team moves the shop to another port, which the signs call."""
    port = document.SHOP_PORT + world.number
    is_section = file == "section" and not release and teams.SHOP in teams.declared(world.document)
    scope = "--app shop" if is_section else ""
    changes.apply(world, lambda edited: document.set_shop_port(edited, port), f"{scope} {options}", release)


@registry.action(weight=0, options=("",))
def change_port_with_broken_release(world, options):
    """For stories: the shop moves to another port in a release that crashes."""
    port, set_version = document.SHOP_PORT + world.number, changes.set_version(world)

    def edit(wanted):
        set_version(wanted)
        document.set_shop_port(wanted, port)

    changes.apply_broken(world, "version", edit, options, noticed=1)


@registry.action(weight=0, site=registry.site)
def expect_working_calls(world, site):
    """Each sign of a site must call a port on which its shop listens."""
    serving = [run for run in world.records.running() if run.site == site and run.serves(KERNEL.now)]
    listening = {(run.server, run.port) for run in serving if run.program == "shop"}
    signs = [run for run in serving if run.program == "sign"]
    if lost := [run.role for run in signs if (run.port_server, run.port) not in listening]:
        raise BrokenPromiseError("P14", f"no shop listens on the port that {', '.join(lost)} calls")


@registry.action(weight=0, site=registry.site, ports=("0",))
def expect_ports(world, site, ports):
    """`ports` lists the changes that have set the ports of a site's shops and signs, in ascending order."""
    serving = [run for run in world.records.running() if run.site == site and run.serves(KERNEL.now)]
    found = sorted(run.port - document.SHOP_PORT for run in serving if run.port)
    if found != [int(number) for number in str(ports).split()]:
        raise BrokenPromiseError("story", f"the programs of {site} have the ports of {found}, not {ports}")


@registry.action(
    weight=4,
    needs=_has_signs,
    when=lambda world, count: count != len(teams.declared(world.document)),
    often=lambda draw: float(not _are_declared(draw)),
    count=(1, 2, 0),
)
def declare_applications(world, count):
    """Move templates into applications or back, which restarts nothing."""
    if "sign" in world.document["templates"]:
        world.apply(lambda wanted: teams.declare(wanted, count))


@registry.action(
    weight=4,
    part=registry.UNDO,
    needs=_are_declared,
    when=lambda world, **_: registry.has_open_rollout(world) or registry.is_waiting(world),
    often=registry.has_windows,
    team=(teams.SIGNS, teams.SHOP),
    how=("pause", "pause", "resume", "retry"),
)
def steer_application(world, team, how):
    if teams.declared(world.document):
        changes.steer_with(world, ("rollout", how, *_application(world, team)))


@registry.action(
    weight=5,
    part=registry.UNDO,
    needs=_are_declared,
    when=registry.has_changed,
    what=("abort", "rollback", "hurry"),
    team=(teams.SIGNS, teams.SHOP),
)
def undo_application(world, what, team):
    """`hurry` starts the application's waiting changes instead."""
    if not teams.declared(world.document):
        return
    if what == "rollback":
        words = ("rollback", "--yes", "--replace", "--wait", "none", "--allow-removals", len(world.servers))
        result = world.request("rollback", (*words, *_application(world, team)))
        changes.check_possible(result)
        if result.status == 0:
            world.records.can_check(ROLLBACK_TARGET, "`--app`, for which the checker knows no target")
    elif what == "abort":
        changes.check_possible(changes.request_abort(world, *_application(world, team)))
    else:
        world.request("release", ("rollout", "resume", "--now", *_application(world, team)))


@registry.action(weight=0, team=(teams.SIGNS, teams.SHOP), options=("",))
def roll_back_application(world, team, options):
    """For stories: the rollback must be accepted and complete."""
    words = ("rollback", "--yes", "--timeout", "90s", *_application(world, team), *options.split())
    result = world.request("rollback", words, must=True)
    if "nothing was rolled back" in result.errors:
        raise BrokenPromiseError("story", f"the rollback reports no change: {result.errors}")


@registry.action(weight=0, site=registry.site, versions=("0",))
def expect_signs(world, site, versions):
    """`versions` lists the versions of the signs that serve at a site, in ascending order."""
    signs = [run for run in world.records.running() if (run.site, run.program) == (site, "sign")]
    serving = sorted(run.settings["version"] for run in signs if run.serves(KERNEL.now))
    if serving != [int(version) for version in str(versions).split()]:
        raise BrokenPromiseError("story", f"the signs of {site} serve the versions {serving}, not {versions}")


@registry.action(weight=0, site=registry.site)
def pin_version(world, site):
    """Keep a site on the shop's current release."""
    world.apply(lambda wanted: wanted["sites"][site]["variables"].update(version=wanted["variables"]["version"]))
