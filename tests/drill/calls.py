"""A program of the signs calls a program of another application on another server, and follows it to a new port."""

import time

from tests.drill import chain as chains
from tests.drill import changes, consistency, promises, signs
from tests.drill.steps import step

OLD_PORT, NEW_PORT = 9100, 9101


def _choices(chain):
    return consistency.quiet_branches(chain) if signs.is_possible(chain) else []


def _set_port(chain, name, port, *options):
    """Give the till of a branch a port, or remove the till and its caller if `port` is 0. Return whether that was
    accepted.
    """
    with changes.requested(chain) as result:
        if "--now" in options:
            changes.plain(chain)
        chain.branches[name].till_port = port
        result(done := chain.apply(*options, wait="30s"))
    return done.returncode not in changes.REJECTED


def _called_port(chain, name):
    return int(next(reversed(chain.record.sign_starts(f"{name}-b.call")), 0))


@step(_choices)
def open_the_window_of_a_callee(chain, name):
    """A new port waits for its window, and a technician opens the window of the till's server. The caller
    must follow.
    """
    signs.add_application(chain)
    if not _set_port(chain, name, OLD_PORT, "--now"):
        return
    window = (*consistency.closed_window(name), "--wait", "scheduled")
    if not chains.until(lambda: _called_port(chain, name) == OLD_PORT, signs.PROMPT_S):
        chain.record.violations.append(f"P7: the caller at {name} has not started")
    elif _set_port(chain, name, NEW_PORT, *window):
        time.sleep(promises.SEEN_S)
        if _called_port(chain, name) != OLD_PORT:
            chain.record.violations.append(f"P2: the caller at {name} has switched outside its window")
        chain.must("server", "open-window", on=f"{name}-a")
        if not chains.until(lambda: _called_port(chain, name) == NEW_PORT, consistency.FOLLOW_S):
            chain.record.violations.append(f"P14: the caller at {name} has not followed the till to its new port")
    _set_port(chain, name, 0, "--now")
