"""A pipeline applies the document after a merge."""

from tests.simulation.chain import registry, teams
from tests.simulation.chain.actions import changes, hotfixes
from tests.simulation.chain.promises import applications, pipelines
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux.kernel import KERNEL

PROMPT_S = 30.0
WAIT = "--wait scheduled --timeout 90s"
OPTIONS = (
    "",
    "",
    "--window 22:00-05:00",
    "--stages 1,rest --stage-time 3s",
    "--auto-revert --stage-time 3s",
    "--replace",
    "--now",
)


@registry.action(
    weight=4,
    often=registry.has_windows,
    when=lambda world, what, **_: what != "signs" or "sign" in world.document["templates"],
    what=("shop", "signs", "broken"),
    options=OPTIONS,
)
def run_pipeline(world, what, options):
    """A team's pipeline releases a version, and relies on the exit code."""
    if what == "signs" and "sign" not in world.document["templates"]:
        return
    program, number = "sign" if what == "signs" else "shop", world.number
    is_calm = all(hotfixes.is_calm(world, site, program) for site in world.document["sites"])
    if what == "signs":
        scope = "--app signs" if teams.declared(world.document) else ""
        world.apply(lambda edited: edited["variables"].update(sign_version=str(number)), f"{scope} {options} {WAIT}")
    elif what == "shop":
        changes.release(world, f"{options} {WAIT}")
    else:
        changes.release_broken(world, f"{options} {WAIT}", noticed=1)
    own = applications.view(world.records, program)
    if (request := own.requests[-1]).number == number and not request.is_refused:
        pipelines.check_exit(own, request, program, KERNEL.now, is_calm=is_calm)


@registry.action(weight=0, site=registry.site, options=("",), status=(0,))
def merge(world, site, options, status):
    """For stories: change a site's tax with `--wait scheduled`, which must promptly exit with this status."""
    number = world.number
    _merge(world, lambda wanted: wanted["sites"][site]["variables"].update(tax=str(number)), options, status)


@registry.action(weight=0, options=("",), status=(0,))
def merge_signs(world, options, status):
    """For stories: the same for a release of the signs."""
    number = world.number
    _merge(
        world,
        lambda wanted: wanted["variables"].update(sign_version=str(number)),
        f"--app signs {options}",
        status,
    )


@registry.action(weight=0, options=("",), status=(5,))
def merge_missing_command(world, options, status):
    """For stories: the same for a release of the shop whose command no server has. No later change has that release."""
    before = world.document
    _merge(
        world,
        lambda wanted: wanted["templates"]["shop"]["params"].update(command=["/missing"]),
        options,
        status,
    )
    world.document = before


def _merge(world, edit, options, status):
    began = KERNEL.now
    result = world.apply(edit, f"{options} {WAIT}")
    if result.status != status or KERNEL.now - began > PROMPT_S:
        raise BrokenPromiseError(
            "story",
            f"the pipeline exited with {result.status} after {KERNEL.now - began:.0f} s: {result.errors}",
        )
