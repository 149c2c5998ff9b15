"""The operator changes what the branches run: releases, rollbacks, aborts, rotations, bundles and holds."""

import contextlib
import copy
import time

from tests.drill import chain as chains
from tests.drill import faults, promises, record
from tests.drill.steps import always, branches, step

REJECTED = {3, 4, 64}
FAILED = 5
CONFIRM_S = 20
STAGED = ("--by", "site", "--stages", "rest", "--keep", "1", "--stage-time", "2s")


@contextlib.contextmanager
def requested(chain):
    """Record a request before its command runs. The body calls the yielded function with the command's result, and
    a rejected request is taken back, so that it excuses nothing.
    """
    saved = copy.deepcopy((chain.branches, chain.record.sites, chain.record.deadlines, chain.notes))
    results = []
    chain.notes.pop("undo", None)
    yield results.append
    if results[0].returncode in REJECTED:
        chain.branches, chain.record.sites, chain.record.deadlines, chain.notes = saved
    else:
        chain.record.changed = time.monotonic()


def plain(chain):
    """Record a change with `--now`."""
    chain.record.lift_windows()
    chain.record.lift_keep(chain.branches)


def set_role(chain, name, role_name, role):
    """Add a role to a branch at once, or remove it if `role` is None. Return whether the change was accepted."""
    with requested(chain) as result:
        plain(chain)
        roles = chain.branches[name].more_roles
        roles.pop(role_name, None)
        roles.update({role_name: role} if role else {})
        result(done := chain.apply("--now", wait="10s"))
    return done.returncode not in REJECTED


def _request(chain, releases):
    for name, number in releases.items():
        chain.branches[name].release = number
        chain.record.sites[name].releases.append((time.monotonic(), number))


def _releases(chain, target="all"):
    return {name: branch.release for name, branch in chain.branches.items() if target in {name, "all"}}


def _window(chain, open_at, new):
    """Return the options for a window that is open at one branch, or `nowhere`, and record where it is closed."""
    hour = time.gmtime().tm_hour + chains.ZONES.get(open_at, 18)
    for name, site in chain.record.sites.items():
        for window in site.closed_windows if name == open_at else ():
            window.close()
        if name != open_at:
            site.closed_windows.append(record.Period(new))
    return "--window", f"{(hour - 1) % 24:02}:00-{(hour + 2) % 24:02}:00"


def _kinds_of_release(chain):
    methods = ["now", "staged", "staged", "window-nowhere", *(f"window-{name}" for name in chain.branches)]
    return [(target, method) for target in ("all", "all", *chain.branches) for method in methods]


@step(_kinds_of_release, weight=5)
def release(chain, target, way):
    new, old = chain.build_release(), _releases(chain, target)
    waiting = _has_waiting_release(chain)
    with requested(chain) as result:
        _request(chain, dict.fromkeys(old, new))
        if way == "now":
            plain(chain)
            options = ("--now",)
        elif way == "staged":
            chain.record.lift_windows()
            options = STAGED
        else:
            options = _window(chain, way.removeprefix("window-"), new)
        chain.notes["undo"] = old, way != "now" and not waiting
        result(chain.apply(*options, wait="5s" if way == "window-nowhere" else "30s"))


@step(branches, weight=3)
def urgent_release(chain, name):
    """Release at one branch at once. Its replicas stay up, and the other branches keep their windows."""
    new = chain.build_release()
    with requested(chain) as result:
        _request(chain, {name: new})
        for window in chain.record.sites[name].closed_windows:
            window.close()
        result(chain.apply("--urgent", "--keep", "1", wait="30s"))


@step(branches)
def release_past_a_freeze(chain, name):
    """Freeze one branch and release everywhere else. The frozen branch must wait for the thaw."""
    new = chain.build_release()
    chain.must("freeze", "--site", name, "--until", "1h", "-m", "drill")
    with requested(chain) as result:
        plain(chain)
        _request(chain, dict.fromkeys(chain.branches, new))
        chain.record.sites[name].closed_windows.append(record.Period(new))
        result(chain.apply("--now", "--skip-frozen", wait="20s"))
    time.sleep(promises.SEEN_S)
    chain.record.lift_windows()
    chain.must("thaw", "--site", name)


def _has_waiting_release(chain):
    now = time.monotonic()
    return any(window.end > now for site in chain.record.sites.values() for window in site.closed_windows)


def _calm_branches(chain):
    return [(name,) for name in chain.branches if chain.is_calm(name)]


@step(lambda chain: [(name,) for (name,) in _calm_branches(chain) if len(chain.branches[name].servers) == 2])
def lose_a_replica_before_the_window(chain, name):
    """Switch a server off after the plan. The other replica is then the last one, and must not restart."""
    last, lost = chain.branches[name].servers
    if chain.off or _has_waiting_release(chain):
        return  # an earlier plan may have announced the restart
    release(chain, name, "window-nowhere")
    faults.power_cut(chain, lost)
    time.sleep(promises.SEEN_S)
    starts = len(chain.record.starts(last))
    chain.record.lift_windows()
    chain.run("rollout", "resume", "--now")
    if chains.until(lambda: len(chain.record.starts(last)) > starts, 10):
        chain.record.violations.append(f"P2: {last} restarted the last working replica while {lost} was off")
    faults.power_on(chain, lost)


@step(_calm_branches)
def broken_release(chain, name):
    """Release a program that does not start, in a window that is open only at one branch."""
    new, old = chain.build_release("-broken"), _releases(chain, name)
    with requested(chain) as result:
        _request(chain, {name: new})
        done = chain.apply(*_window(chain, name, new), "--auto-revert", "--stage-time", "5s", wait="90s")
        _request(chain, old)
        result(done)
    if done.returncode not in {*REJECTED, FAILED}:
        plain(chain)
        chain.apply("--now", "--replace")


@step(lambda chain: [(), *_calm_branches(chain)])
def unconfirmed_release(chain, cut=""):
    """Release with `--confirm` and never confirm. The line of the branch `cut` fails before the deadline."""
    new, old = chain.build_release(), _releases(chain)
    with requested(chain) as result:
        plain(chain)
        _request(chain, dict.fromkeys(old, new))
        done = chain.apply("--now", "--confirm", f"{CONFIRM_S}s", wait="8s")
        chain.record.deadlines[new] = time.monotonic() + CONFIRM_S
        _request(chain, old)
        result(done)
    if done.returncode in REJECTED:
        return
    if cut:
        faults.line(chain, cut, "cut")
    time.sleep(CONFIRM_S)
    answers = [client.answers for client in chain.clients.values()]
    chains.until(lambda: all(one and one[0] != new for at in answers for one in at.values()), promises.NOTICE_S + 5)


@step(lambda chain: [("rollback",), ("abort",)] if "undo" in chain.notes else [], weight=3)
def undo(chain, how):
    """Take back the last release. A rollback must always be possible, and keeps the replicas up if the release did."""
    old, keeps_replicas = chain.notes["undo"]
    with requested(chain) as result:
        chain.record.lift_windows()
        if not keeps_replicas:
            chain.record.lift_keep(chain.branches)
        _request(chain, old)
        options = ("--yes", "--timeout", "30s", *(("--app", "default") if chain.signs else ()))
        done = chain.run("rollback", *options) if how == "rollback" else chain.run("rollout", "abort", *options)
        if done.returncode in REJECTED:  # a rollout in progress is aborted, and a finished one is rolled back
            done = chain.run("rollout", "abort", *options) if how == "rollback" else chain.run("rollback", *options)
        result(done)
    if done.returncode in REJECTED and time.monotonic() > chain.notes.get("frozen", 0) + 60:
        chain.record.violations.append(f"P7: neither an abort nor a rollback was possible: {done.stderr}")


@step(branches, weight=3)
def rotate(chain, name):
    """Give a branch a new password. A rotation does not start a release that waits for its window."""
    site = chain.record.sites[name]
    password = f"password-{len(site.passwords) + 1}"
    with requested(chain) as result:
        chain.branches[name].password = password
        site.passwords.append((time.monotonic(), password))
        chain.record.lift_keep([name])
        result(chain.run("secret", "put", f"db/{name}", "--timeout", "15s", text=password))


@step(_calm_branches, weight=2)
def fix_one_server_during_a_rotation(chain, name):
    """A rotation waits for a window, and an urgent change concerns only one server. Both shops must keep selling."""
    site, branch = chain.record.sites[name], chain.branches[name]
    password = f"password-{len(site.passwords) + 1}"
    with requested(chain) as result:
        branch.password = password
        site.passwords.append((time.monotonic(), password))
        window = _window(chain, "nowhere", password)
        result(chain.run("secret", "put", f"db/{name}", *window, "--timeout", "5s", text=password))
    with requested(chain) as result:
        for window in chain.record.sites[name].closed_windows:
            window.close()
        chain.branches[name].printer_driver += 1
        result(chain.apply("--urgent", "--keep", "1", wait="30s"))
    time.sleep(promises.NOTICE_S)


@step(
    lambda chain: [(name,) for name, state in chain.lines.items() if state != "slow" and f"{name}-a" not in chain.off]
)
def bundle(chain, name):
    """Carry the active revision to a branch that has no line."""
    file = chain.root / f"{name}-{time.monotonic_ns()}.bundle"
    if chain.run("bundle", "create", "--site", name, "-o", file).returncode in {0, 5}:  # 5 after a lost secret
        chain.run("server", "import", file, "--timeout", "20s", on=f"{name}-a")
        chain.run("bundle", "receipt", f"{file}.receipt")


@step(branches)
def run_job(chain, name):
    chain.run("run", f"{name}-report", "--when-back", "1h", "--timeout", "15s")


@step(branches)
def freeze(chain, name):
    chain.run("freeze", "--site", name, "--until", "40s", "-m", "drill")
    chain.notes["frozen"] = time.monotonic() + 40


@step(always)
def publish_key(chain):
    """A server that `kv put --wait` does not name must have the value."""
    value = str(time.monotonic_ns())
    done = chain.run("kv", "put", "flags/sale", value, "--wait", "--timeout", "10s", "-o", "json")
    for (server,) in faults.running_servers(chain) if done.returncode == 0 else ():
        held = chain.run("kv", "get", "--local", "flags/sale", on=server).stdout.strip()
        if held != value and f'"{server}"' not in done.stdout:
            chain.record.violations.append(f"P4: `kv put --wait` does not name {server}, which lacks the value")


@step(always)
def wait(_chain):
    time.sleep(promises.NOTICE_S + 5)
