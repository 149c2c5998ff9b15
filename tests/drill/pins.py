"""A staged release must not lock out its own team: a pin and a rotation pass it, and the pinned branch stays behind."""

import time

from tests.drill import changes, promises
from tests.drill.steps import step


def _pinnable_branches(chain):
    is_possible = len(chain.branches) > 1
    return [(name,) for name in chain.branches if is_possible and all(map(chain.is_calm, chain.branches))]


@step(_pinnable_branches)
def pin_during_a_staged_release(chain, name):
    """The rollout pauses after another branch. The pin returns this branch to the release that it still runs."""
    pilot = next(one for one in chain.branches if one != name)
    old, new = chain.branches[name].release, chain.build_release()
    with changes.requested(chain) as result:
        for one in (pilot, name):
            chain.branches[one].release = new
            chain.record.sites[one].releases.append((time.monotonic(), new))
        chain.record.lift_windows()
        done = chain.apply("--by", "site", "--stages", f"site:{pilot}", "--stage-time", "2s", wait="60s")
        result(done)
    if done.returncode in changes.REJECTED:
        return
    with changes.requested(chain) as result:
        chain.branches[name].release = old
        chain.record.sites[name].releases.append((time.monotonic(), old))
        done = chain.apply()
        result(done)
    if done.returncode in changes.REJECTED and "staged rollout" in done.stderr:
        chain.record.violations.append(f"P12: the staged release blocks the pin of {name}: {done.stderr}")
    changes.rotate(chain, name)
    chain.run("rollout", "resume")
    time.sleep(promises.SEEN_S)
    started = {one for server in chain.branches[name].servers for _, one, _ in chain.record.starts(server)}
    if done.returncode == 0 and new in started:
        chain.record.violations.append(f"P3: {name} has started the release {new} despite its pin")
