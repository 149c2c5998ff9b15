"""A second team releases its signs. Nothing that is done to one application may touch the other.

These steps record nothing that would excuse a restart of a shop, so the checker notices if a shop is affected.
"""

import time

from tests.drill import chain as chains
from tests.drill import changes, promises, steps, upgrades, upkeep
from tests.drill.steps import step

PROMPT_S = 60.0
NOT_ALLOWED = 9
OWN = ("--app", "signs")


def _versions(chain, name):
    """Return the version with which each sign of a branch has last started."""
    return {next(reversed(chain.record.sign_starts(server)), None) for server in chain.branches[name].pair}


def _expect(chain, version):
    calm = [name for name in chain.branches if chain.is_calm(name)]
    if not chains.until(lambda: all(_versions(chain, name) == {version} for name in calm), PROMPT_S):
        found = {name: _versions(chain, name) for name in calm}
        chain.record.violations.append(f"P14: the signs run {found} instead of release {version}")


def is_possible(chain):
    return time.monotonic() >= chain.notes.get("frozen", 0)


def add_application(chain):
    """Add the application, unless the chain has it."""
    if not chain.signs:
        chain.signs = "0"
        chain.notes.pop("undo", None)
        changes.plain(chain)
        if not chains.until(lambda: chain.apply("--now", "--replace").returncode not in changes.REJECTED, 90):
            raise chains.SetupError("the signs were not accepted")
        _expect(chain, chain.signs)


def _release(chain, *options, suffix="", wait="20s", token=""):
    """Apply a new version of the signs, and return the version before it, or None if the change was rejected."""
    before, chain.signs = chain.signs, f"{time.monotonic_ns()}{suffix}"
    done = chain.apply(*OWN, *options, wait=wait, token=token)
    if done.returncode not in {*changes.REJECTED, NOT_ALLOWED}:
        return before
    chain.signs = before
    if not token and "in progress" in done.stderr and not any(word in done.stderr for word in ("migration", "confirm")):
        chain.record.violations.append(f"P14: the shop's rollout blocks the signs: {done.stderr}")
    return None


@step(lambda chain: [("urgent",), ("broken",)] if is_possible(chain) else [], weight=2)
def release_signs_while_the_shop_waits(chain, how):
    """The shop's release must neither start nor be reverted."""
    add_application(chain)
    changes.release(chain, "all", "window-nowhere")
    options = ("--urgent",) if how == "urgent" else ("--auto-revert", "--stage-time", "5s")
    before = _release(chain, *options, suffix="-broken" * (how == "broken"), wait="60s")
    if before is not None:
        chain.signs = before if how == "broken" else chain.signs
        _expect(chain, chain.signs)


def _grant(chain):
    """Give the signs a grant and their team a token, unless they have them."""
    if not chain.signs_token:
        chain.record.journals.chmod(0o777)
        for journal in chain.record.journals.glob("*.signs"):
            journal.chmod(0o666)
        chain.signs, chain.signs_token = str(time.monotonic_ns()), "-"  # the grant restarts the signs anyway
        chain.notes.pop("undo", None)
        changes.plain(chain)
        if not chains.until(lambda: chain.apply("--now", "--replace").returncode not in changes.REJECTED, 90):
            raise chains.SetupError("the grant was not accepted")
    scopes = ("--scope", "cfg:r", "--scope", "deploy:signs")
    chain.signs_token = chain.must("admin", "token", "create", "signs-ci", *scopes).strip()  # a restore may lose it


@step(lambda chain: [()] if is_possible(chain) else [])
def release_signs_with_their_token(chain):
    """The team's token releases the signs, but can neither start nor undo the waiting release of the shop."""
    add_application(chain)
    _grant(chain)
    changes.release(chain, "all", "window-nowhere")
    for words in (
        ("apply", "chain.json", "--now", "--yes"),
        ("rollout", "resume", "--now"),
        ("rollback", "--yes"),
    ):
        if chain.run(*words, "--app", "default", token=chain.signs_token).returncode != NOT_ALLOWED:
            chain.record.violations.append(f"P15: the team's token was not refused for `{' '.join(words)}`")
    if _release(chain, "--now", wait="60s", token=chain.signs_token) is not None:
        _expect(chain, chain.signs)


def _meanwhile(chain):
    """Return the steps that must not start a waiting release of the signs."""
    names = ("urgent-release", "broken-release", "rotate", "replace-machine", "reboot-head-office")
    choices = [(name, *words) for name in names for words in steps.KINDS[name].choices(chain)[:1]]
    choices += [("restore",)] * 2 * (len(chain.coordinators) == 1)
    choices += [("upgrade",)] * bool(chain.launchers)
    return choices if is_possible(chain) else []


@step(_meanwhile, weight=3)
def hold_signs_during(chain, name, *words):
    """A release of the signs waits for a window that does not open, whatever else happens, until its team starts it."""
    add_application(chain)
    hour = time.gmtime().tm_hour + 18
    window = ("--window", f"{(hour - 1) % 24:02}:00-{(hour + 2) % 24:02}:00")
    if _release(chain, *window, "--wait", "scheduled") is None:
        return
    if name == "restore":
        upkeep.back_up(chain)
    if name == "upgrade":  # `--now` would start the signs too
        upgrades.upgrade(chain, window)
    else:
        steps.KINDS[name].perform(chain, *words)
    time.sleep(promises.SEEN_S)
    if started := [one for one in chain.branches if chain.signs in _versions(chain, one)]:
        chain.record.violations.append(f"P14: `{name}` has started the waiting signs at {started}")
    chain.must("rollout", "resume", "--now", *OWN)
    _expect(chain, chain.signs)
