"""A release meets a branch that was offline: the release must still be paused, and must not delay an urgent fix."""

import time

from tests.drill import chain as chains
from tests.drill import changes, faults, promises
from tests.drill.steps import step

RECONNECT_S = 90


def _resting_branches(chain):
    """Return the branches if nothing has failed anywhere and no release waits, so that no fault excuses a result."""
    windows = (window for site in chain.record.sites.values() for window in site.closed_windows)
    is_at_rest = all(map(chain.is_calm, chain.branches)) and all(one.end <= time.monotonic() for one in windows)
    return [(name,) for name in chain.branches if is_at_rest]


def _has_started(chain, name, release):
    return any(one == release for server in chain.branches[name].servers for _, one, _ in chain.record.starts(server))


def _disconnect(chain, name):
    faults.line(chain, name, "cut")
    time.sleep(promises.NOTICE_S)


@step(_resting_branches)
def pause_for_an_offline_branch(chain, name):
    """The rollout ends without one branch. A pause must hold that branch when it returns."""
    _disconnect(chain, name)
    changes.release(chain, "all", "staged")
    new = chain.branches[name].release
    is_paused = not _has_started(chain, name, new) and chain.run("rollout", "pause").returncode == 0
    faults.reconnect(chain, name)
    if is_paused and chains.until(lambda: _has_started(chain, name, new), 30):
        chain.record.violations.append(f"P2: {name} started the release {new} although it was paused")
    chain.run("rollout", "resume")


@step(_resting_branches)
def fix_an_offline_branch_before_a_release(chain, name):
    """A release with a closed window follows an urgent fix. The branch must get the fix when it returns."""
    _disconnect(chain, name)
    changes.urgent_release(chain, name)
    fix = chain.branches[name].release
    changes.release(chain, name, "window-nowhere")
    faults.reconnect(chain, name)
    is_accepted = fix != chain.branches[name].release
    if is_accepted and not chains.until(lambda: _has_started(chain, name, fix), RECONNECT_S):
        chain.record.violations.append(f"P2: a later release has postponed the urgent fix {fix} at {name}")
