"""The operator replaces and renames programs and branches. Data and secrets follow only a real rename."""

import time

from tests.drill import changes
from tests.drill.steps import step

WAIT_S = 60


def _calm_branches(chain):
    return [(name,) for name in chain.branches if chain.is_calm(name)]


def _run_only(chain, name, role="", release=""):
    """Replace the branch's extra program with one that writes its release into a file. Return whether that
    is accepted.
    """
    params = {
        "command": ["sh", "-c", "cat {artifact:app}/RELEASE > data; exec sleep infinity"],
        "artifacts": {"app": f"shop/{release}"},
    }
    with changes.requested(chain) as result:
        changes.plain(chain)
        branch = chain.branches[name]
        branch.more_roles = {key: one for key, one in branch.more_roles.items() if not key.startswith("extra")}
        branch.more_roles |= {role: {"type": "process", "run_on": "all", "params": params}} if role else {}
        result(done := chain.apply("--now", wait=f"{WAIT_S}s"))
    return done.returncode == 0


@step(_calm_branches)
def replace_program(chain, name):
    """A program with another artifact leaves the data of its predecessor alone, and keeps its own through a rename."""
    server, number = chain.branches[name].servers[0], time.monotonic_ns() % 10**6
    first, second, renamed = (f"extra{number}{letter}" for letter in "abc")
    releases = {first: chain.build_release()} | dict.fromkeys((second, renamed), chain.build_release())
    files = {role: chain.root / server / "state" / f"{server}-{role}" / "data" for role in releases}
    for role, release in releases.items():
        if not _run_only(chain, name, role, release):
            return
    found = {role: file.read_text() if file.exists() else "" for role, file in files.items()}
    if found != releases or not files[renamed].samefile(files[second]):
        chain.record.violations.append(f"P1: the state directories hold {found} instead of {releases}")
    elif _run_only(chain, name):
        chain.run("server", "clean", f"{server}-{renamed}", "--yes", on=server)
        if files[second].exists():
            chain.record.violations.append("P7: `server clean` does not delete the data of a renamed role")


@step(_calm_branches)
def plan_successor_of_branch(chain, name):
    """A new branch with the addresses of a closed one never gets the closed branch's machines."""
    chain.must("secret", "put", "db/successor", text="the password of the successor")
    branches = chain.branches
    chain.branches = {"successor" if key == name else key: one for key, one in branches.items()}
    done = chain.apply("--dry-run", "--replace", "--allow-removals", "20")
    chain.branches = branches
    if done.returncode == 0 and "site renamed" in done.stdout + done.stderr:
        chain.record.violations.append(f"P1: a confirmed removal of {name} was taken for a rename")
