"""The operator changes the document, and steers or undoes the rollout."""

import re

from tests.simulation.chain import document, registry
from tests.simulation.chain.actions import observing
from tests.simulation.chain.promises import applications, changes, releases, rollbacks
from tests.simulation.chain.records import ROLLBACK_TARGET, BrokenPromiseError, Steering
from tests.simulation.linux.kernel import KERNEL

ROLLOUT_S = 900.0
SHORTEST_WINDOW_S = 7200


def set_version(world):
    number = world.number
    world.upload(number)
    return lambda wanted: wanted["variables"].update(version=str(number))


def apply(world, edit, options, release=0):
    """Apply an edit, and with `release` a new release together with it."""
    edits = (edit, set_version(world)) if release else (edit,)
    return world.apply(lambda wanted: [one(wanted) for one in edits], options)


@registry.action(weight=5, often=lambda _draw: 0.7, options=registry.options)
def release(world, options):
    world.apply(set_version(world), options)


@registry.action(weight=3, options=registry.options, noticed=(1, 1, 0))
def release_broken(world, options, noticed):
    """The shop of this release crashes. Once the operator has noticed, no further change has the release."""
    apply_broken(world, "version", set_version(world), options, noticed)


def apply_broken(world, variable, edit, options, noticed):
    before = world.document
    world.records.broken_versions.add(world.number)
    world.apply(edit, options)

    def withdraw(wanted):
        if int(wanted["variables"][variable]) in world.records.broken_versions:
            wanted["variables"][variable] = good

    good = next(
        one.document["variables"][variable]
        for one in reversed(world.records.accepted())
        if int(one.document["variables"][variable]) not in world.records.broken_versions
    )
    if noticed:
        world.document = before
    else:
        world.at_end(lambda: setattr(world, "document", document.edited(world.document, withdraw)))


@registry.action(weight=4, site=registry.site, options=registry.options)
def change_tax(world, site, options):
    number = world.number
    world.apply(lambda wanted: wanted["sites"][site]["variables"].update(tax=str(number)), options)


@registry.action(weight=1, server=registry.server, options=registry.options)
def scale_shops(world, server, options):
    """Add a replica of the shop to a server, or remove the server's replica if the site has another one."""
    role, site = f"shop-{server}", world.servers[server].site
    if role not in world.document["roles"]:
        world.apply(lambda wanted: document.place(wanted, role, server, {"like": "shop"}), options)
    elif len(document.roles_like(world.document, "shop", site)) > 1:
        world.apply(lambda wanted: document.remove_role(wanted, role), options)


@registry.action(weight=1, options=registry.options, seconds=(3, 20), then=("--prepared", "--prepared", "--withdraw"))
def prepare(world, options, seconds, then):
    if world.apply(set_version(world), "--prepare", "prepare").status == 0:
        world.wait(seconds)
        words = ("--wait", "none", *options.split()) if then == "--prepared" else ()
        world.request("apply" if words else "prepare", ("apply", then, "--yes", *words))


@registry.action(weight=4, part=registry.UNDO, when=registry.has_changed)
def rollback(world):
    words = ("rollback", "--yes", "--replace", "--wait", "none", "--allow-removals", len(world.servers))
    result = roll_back(world, words)
    if hint := re.search(r"an endpoint that remains: (--server \S+)", result.errors):
        result = roll_back(world, (*words, *hint[1].split()))
    check_possible(result)


def roll_back(world, words):
    """P3: if nothing has failed, a rollback undoes the active revision and no earlier one that a server could run."""
    requests = world.records.accepted()
    expected = rollbacks.expected_target(world.records) if _has_plain_history(world) else None
    is_clear = expected is not None and observing.is_active(world, requests[-1].document)
    result = world.request("rollback", words)
    obstacle = "" if is_clear else "stages, undos, failures or overlapping changes in the history"
    if result.status == 0 and world.records.can_check(ROLLBACK_TARGET, obstacle):
        active = (one for one in reversed(requests[:-1]) if observing.is_active(world, one.document))
        if (found := next(active, expected)).number < expected.number:
            raise BrokenPromiseError(
                "P3",
                f"the rollback went back to change {found.number}, although change {expected.number} has not failed",
            )
    return result


def _has_plain_history(world):
    """Return whether at least two changes have followed the first, without stages, undos or failures."""
    later = world.records.accepted()[1:]
    has_failed = world.records.has_failing_programs() or world.records.disturbed(0, ignoring={"handover"})
    if len(later) < 2 or has_failed:
        return False
    are_applies = all(one.is_certain and one.words[0] == "apply" and one.kind == "apply" for one in later)
    have_steps = any(one.option("stages") or one.option("by") for one in later)
    have_steps = have_steps or any(map(changes.is_migration, later))
    is_undone = any(map(changes.can_undo, later))
    is_same = later[-1].document == later[-2].document or later[-1].announces("only the source text differs")
    return are_applies and not (have_steps or is_undone or is_same)


@registry.action(weight=3, part=registry.UNDO, when=registry.has_open_rollout)
def abort(world):
    check_possible(request_abort(world))


def request_abort(world, *options):
    """Abort the current release. If its rollout is done, name its revision, as the error suggests."""
    result = world.request("abort", ("rollout", "abort", *options))
    if done := re.search(r"(?s)is done, so the abort must name it.*?--revision (\d+)", result.errors):
        return world.request("abort", ("rollout", "abort", *options, "--revision", done[1]))
    return result


@registry.action(weight=0, revision=(1,))
def abort_revision(world, revision):
    """For stories: the abort of this release must be accepted."""
    world.request("abort", ("rollout", "abort", "--revision", revision), must=True)


def check_possible(result):
    if "the last site relay" in result.errors:
        return  # the first revision has no relay, and no change may leave a site without one
    if "cannot pass it in one step" in result.errors:
        return  # an urgent rollback leaves the rollout in progress running, and the error offers --replace
    if "would start without the data of" in result.errors:
        return  # the earlier revision has only instances that have been removed since
    if result.status and (rule := re.search(r"\bD\d+\b", result.errors)):
        raise BrokenPromiseError("P7", f"rule {rule[0]} prevents the way back: {result.errors}")


@registry.action(weight=1, part=registry.UNDO, when=lambda world: world.records.accepted()[-1].option("confirm"))
def confirm(world):
    if world.tiercast("rollout", "confirm").status != 4:
        for request in (
            world.records.requests[-1:] + [one for one in world.records.accepted() if one.option("confirm")][-1:]
        ):
            request.confirmed_at = KERNEL.now


@registry.action(
    weight=2,
    part=registry.UNDO,
    when=lambda world, **_: registry.has_open_rollout(world) or registry.is_waiting(world),
    often=registry.has_windows,
    how=("pause", "pause", "resume", "retry"),
)
def steer(world, how):
    steer_with(world, ("rollout", how))


def steer_with(world, words):
    """If the named application takes part in a joint release, name that release instead, as the error suggests."""
    steering = Steering(words[1], KERNEL.now, team=applications.team_named(words))
    world.records.steerings.append(steering)
    result = world.tiercast(*words)
    hint = rf"to act on all its applications, run `tiercast rollout {steering.how} --revision (\d+)`"
    if joint := re.search(hint, result.errors):
        steering.team, steering.revision = "", int(joint[1])
        result = world.tiercast(*words[:2], "--revision", steering.revision)
    steering.status = result.status
    for own in applications.views(world.records):
        releases.check_steering(own, steering)


@registry.action(weight=1, part=registry.UNDO, when=registry.is_waiting, how=("resume --now", "skip"))
def hurry(world, how):
    world.request("release", ("rollout", *how.split()))


@registry.action(weight=1, when=registry.has_open_rollout)
def be_patient(world):
    """After the faults, the operator lets the last rollout run to its end instead of aborting it."""
    world.notes["patient"] = True


def see_rollout_through(world):
    """P7: a rollout ends if a patient operator does what it asks for."""
    if not world.notes.get("patient"):
        return
    until = KERNEL.now + ROLLOUT_S
    while (rollout := world.tiercast("rollout", "-o", "json").json())["state"] not in {"done", "aborted"}:
        if KERNEL.now > until:
            raise BrokenPromiseError("P7", f"the rollout does not end: {world.tiercast('rollout').output}")
        if rollout["state"] == "paused":
            steer(world, "resume")
        elif rollout["state"] != "running" or world.records.broken_versions:
            return  # the operator aborts it
        elif rollout["waiting_for"] in {"window", "pilot"}:  # a skipped first stage still has its window
            world.skip(SHORTEST_WINDOW_S)
        world.wait(5.0)
