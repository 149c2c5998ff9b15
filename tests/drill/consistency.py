"""A branch stays on one password and one release, whatever starts or replaces one of its servers."""

import time

from tests.drill import chain as chains
from tests.drill import changes, promises, upkeep
from tests.drill.steps import step

FOLLOW_S = 45.0


def quiet_branches(chain):
    """The calm branches, if no release is waiting."""
    is_waiting = any(one.end > time.monotonic() for site in chain.record.sites.values() for one in site.closed_windows)
    return [] if is_waiting or chain.off else [(name,) for name in chain.branches if chain.is_calm(name)]


def closed_window(name):
    hour = time.gmtime().tm_hour + chains.ZONES[name]
    return "--window", f"{(hour + 5) % 24:02}:00-{(hour + 7) % 24:02}:00"


@step(quiet_branches)
def start_a_rotation_on_one_server(chain, name):
    """A rotation waits for its window, and a technician opens the window of one server. The other one must follow."""
    site, branch = chain.record.sites[name], chain.branches[name]
    password = f"password-{len(site.passwords) + 1}"
    with changes.requested(chain) as result:
        branch.password = password
        site.passwords.append((time.monotonic(), password))
        options = (*closed_window(name), "--wait", "scheduled", "--timeout", "30s")
        result(done := chain.run("secret", "put", f"db/{name}", *options, text=password))
    if done.returncode:
        return
    time.sleep(promises.SEEN_S)
    chain.must("server", "open-window", on=f"{name}-b")
    answers = chain.clients[name].answers
    if not chains.until(lambda: all(one and one[1] == password for one in answers.values()), FOLLOW_S):
        chain.record.violations.append(f"P10: the shops at {name} have not all switched to {password}")


@step(quiet_branches)
def replace_a_machine_before_the_window(chain, name):
    """The new machine must start the release that its branch runs, not the one that waits."""
    if chain.writers[name].active != f"{name}-b":
        changes.release(chain, name, "window-nowhere")
        upkeep.replace_machine(chain, f"{name}-b")


@step(quiet_branches)
def move_the_job(chain, name):
    """A release comes with the move of a job between the servers of the two shops, which must still take turns."""
    new, branch = chain.build_release(), chain.branches[name]
    with changes.requested(chain) as result:
        branch.release, branch.job_server = new, "b" if branch.job_server == "a" else "a"
        chain.record.sites[name].releases.append((time.monotonic(), new))
        result(chain.apply("--keep", "1", wait="40s"))
