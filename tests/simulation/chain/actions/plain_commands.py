"""Steps for stories in which an operator passes no option, waits for each command, and relies on its exit code."""

from tests.simulation.chain import document, programs, registry
from tests.simulation.chain.actions import changes
from tests.simulation.chain.records import BrokenPromiseError, Steering
from tests.simulation.linux.kernel import KERNEL

FAILED = 5


def _expect_exit(result, status):
    if result.status != status:
        raise BrokenPromiseError("story", f"the command exited with {result.status}, not {status}: {result.errors}")


@registry.action(weight=0, shop=("works", "crashes", "hangs"))
def apply_and_wait(world, shop):
    """Release a shop that works, one that serves for three seconds and then crashes, or one that never serves."""
    if shop != "works":
        world.records.broken_versions.add(world.number)
        world.notes.setdefault(programs.FAILURES, {})[world.number] = shop
    before, wanted = world.document, document.edited(world.document, changes.set_version(world))
    result = world.request("apply", ("apply", world.write(wanted), "--yes"), wanted)
    _expect_exit(result, 0 if shop == "works" else FAILED)
    world.document = wanted if shop == "works" else before


@registry.action(weight=0, cause=("gone", "present"), command=("apply", "retry"), options=("",))
def try_again(world, cause, command, options):
    """Repeat the release that has failed last. If its `cause` is gone, the same version of the shop now works."""
    failed = next(one for one in reversed(world.records.requests) if one.kind == "apply")
    if cause == "gone":
        world.records.broken_versions.clear()
        world.notes.pop(programs.FAILURES, None)
    words = ("rollout", "retry") if command == "retry" else ("apply", world.write(failed.document), "--yes")
    world.records.steerings.append(Steering("retry", KERNEL.now))
    _expect_exit(world.tiercast(*words, *options.split()), FAILED if (cause, command) == ("present", "apply") else 0)
    world.document = failed.document


@registry.action(weight=0, site=registry.site)
def rotate_and_wait(world, site):
    name, number = document.password_name(world.document, "shop", site), world.number
    words = ("secret", "put", name, "--yes")
    _expect_exit(world.request("rotate", words, secrets={name: number}, given=f"password {number}"), 0)


@registry.action(weight=0)
def roll_back_and_wait(world):
    _expect_exit(world.request("rollback", ("rollback", "--yes")), 0)


@registry.action(weight=0, site=registry.site)
def expect_uninterrupted_service(world, site):
    """Whenever a shop of the site has ceased to serve, another one was serving."""
    shops = [run for run in world.records.runs if (run.site, run.program) == (site, "shop")]
    for run in shops:
        end = min(run.stopped_at, run.ended_at)
        if run.ready_at <= end <= KERNEL.now and not any(other.serves(end) for other in shops):
            raise BrokenPromiseError("story", f"no shop of {site} served when {run} ended")
