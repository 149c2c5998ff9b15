"""The operator changes the document, and steers or undoes the rollout."""

import re

from tests.simulation.chain import registry
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux.kernel import KERNEL


def _set_version(world):
    number = world.number
    world.upload(number)
    return lambda document: document["variables"].update(version=str(number))


@registry.action(weight=3, often=lambda _draw: 0.7, options=registry.options)
def release(world, options):
    world.apply(_set_version(world), options)


@registry.action(weight=3, options=registry.options)
def release_broken(world, options):
    """The shop of this release crashes. The operator's next change no longer has the release."""
    before = world.document
    world.records.broken_versions.add(world.number)
    world.apply(_set_version(world), options)
    world.document = before


@registry.action(weight=4, site=registry.site, options=registry.options)
def change_tax(world, site, options):
    number = world.number
    world.apply(lambda document: document["sites"][site]["variables"].update(tax=str(number)), options)


@registry.action(
    weight=1, options=registry.options, seconds=(3, 20), then=("--prepared", "--prepared", "--withdraw")
)
def prepare(world, options, seconds, then):
    if world.apply(_set_version(world), "--prepare", "prepare").status == 0:
        world.wait(seconds)
        words = ("--wait", "none", *options.split()) if then == "--prepared" else ()
        world.request("apply" if words else "prepare", ("apply", then, "--yes", *words))


@registry.action(weight=2, often=lambda _draw: 0.15)
def rollback(world):
    words = ("rollback", "--yes", "--replace", "--wait", "none", "--allow-removals", len(world.servers))
    check_possible(world.request("rollback", words))


@registry.action(weight=3)
def abort(world):
    check_possible(world.request("abort", ("rollout", "abort")))


def check_possible(result):
    if "the last site relay" in result.errors:
        return  # the first revision has no relay, and no change may leave a site without one
    if result.status and (rule := re.search(r"\bD\d+\b", result.errors)):
        raise BrokenPromiseError("P7", f"rule {rule[0]} prevents the way back: {result.errors}")


@registry.action(weight=1)
def confirm(world):
    if world.tiercast("rollout", "confirm").status != 4:
        for request in (
            world.records.requests[-1:]
            + [one for one in world.records.accepted() if one.option("confirm")][-1:]
        ):
            request.confirmed_at = KERNEL.now


@registry.action(weight=1, how=("pause", "resume", "retry"))
def steer(world, how):
    world.tiercast("rollout", how)


@registry.action(weight=1, how=("resume --now", "skip"))
def hurry(world, how):
    world.request("release", ("rollout", *how.split()))
