"""The steps that check the fixtures of 0.4.0. Each has a head office, and a branch with two shops and two standby
groups.

`archive` holds a generated password, a job history, a queued run and a backup archive. In `markers`, the data of one
active instance was emptied and that of the other replaced by an old image. In `owed`, the branch waits for its weekly
window. In `restored`, the branch has a newer revision than the restored coordinator.
"""

import time

from tests.released import check_0_1, check_0_2, check_0_3, fixture, system

BRANCH = ("n1", "n2")
SHOPS = ("n1-shop", "n2-shop")
PASSPHRASE = ("--passphrase-file", "files/passphrase")
READY_S = 5


def _shops_start(check: fixture.Check, version: str = "old,") -> None:
    """Wait until both shops have started as they last did, but with this version."""
    for role in SHOPS:
        wanted = check.manifest["lives"][role][-1].replace("old,", version)
        system.until(lambda r=role, w=wanted: check_0_3.new_lives(check, r)[-1:] == [w], f"{role} starts")


def _starts(check: fixture.Check) -> list[int]:
    return [len(check_0_3.new_lives(check, role)) for role in SHOPS]


def _branch_is(check: fixture.Check, state: str) -> None:
    system.until(
        lambda: [one["sync"] for one in check.system.ask("servers", "--site", "north")] == [state] * 2,
        f"the branch is {state}",
    )


def branch(check: fixture.Check) -> None:
    for name in BRANCH:
        check.system.start(name, check.manifest["servers"][name])
    _shops_start(check)


def active_instances(check: fixture.Check) -> None:
    """Only the instances with the newest data become active, and no fencing number falls."""

    def fences() -> dict[str, int]:
        lives = {role: check_0_3.new_lives(check, role) for role in ("db1", "db2", "queue1", "queue2")}
        active = {role: [line for line in lines if line.startswith("active")] for role, lines in lives.items()}
        return {role: min(int(line.split()[1]) for line in lines) for role, lines in active.items() if lines}

    system.until(lambda: len(fences()) >= 2, "both groups have an active instance")
    check.same(check.manifest["active"], sorted(fences()), "active instances")
    for role, fence in fences().items():
        check.same(True, fence >= check.manifest["fences"][role[:-1]], f"the fencing number of {role} holds")


def protected(check: fixture.Check) -> None:
    system.until(
        lambda: [one["state"] for one in check.system.ask("status")["groups"]] == ["protected"] * 2,
        "both groups are protected",
    )
    active_instances(check)


def head_office(check: fixture.Check) -> None:
    check.system.start("c1", check.manifest["servers"]["c1"])
    check_0_1.log_in_within(lambda: check_0_1.log_in(check.system, check.manifest["logins"]["ada"]))


def history(check: fixture.Check) -> None:
    """The rollout of the active revision goes on, so only the earlier revisions keep their outcome."""
    for revision in check.found["revisions"]:
        if revision["state"] == "active":
            revision["outcome"] = "reached"  # `check_0_2.history` does not compare this outcome
    check_0_2.history(check)


def source(check: fixture.Check) -> None:
    """The short document compiles as it did, and planning the active one shows no change."""
    running = check.system
    for name, revision in (("first.yaml", "2"), ("active.yaml", "active")):
        text = running.ask("show", revision, "--document")["files"][0]["text"]
        (running.root / name).write_text(text, encoding="utf-8")
    check.same(check.manifest["compiled"], running.ask("compile", "first.yaml"), "compiled document")
    check.same(0, running.run("plan", "active.yaml", "--detailed-exitcode").code, "exit code of the plan")


def contents(check: fixture.Check) -> None:
    for version, value in enumerate(check.manifest["passwords"], 1):
        check.same(value, check.system.do("secret", "get", "db/north", "--version", version).out, "password")
    check_0_3.artifacts(check)
    check_0_1.keys(check)


def next_backup(check: fixture.Check) -> None:
    token = check.manifest["token"]
    check.same(True, check.system.ask("status")["last_backup_age_s"] is not None, "the last backup is known")
    environment = {"TIERCAST_TOKEN": token["token"]}
    ran = check.system.run("backup", "create", "-o", "next.tcb", *PASSPHRASE, environment=environment)
    check.same(0 if time.time() < token["expires"] else 9, ran.code, "exit code with the stored token")


def jobs(check: fixture.Check) -> None:
    """The queued run takes place once unless it has expired, and `dump` follows the active instance."""
    runs = check.system.directory("n1") / "state/reprint/runs"
    wanted = int(time.time() < check.manifest["queued_until"])
    system.until(lambda: runs.read_text("utf-8").count("receipt queued") >= wanted, "the queued run")
    states = {one["role"]: one["state"] for one in check.system.ask("run", "dump")["runs"]}
    check.same({"n1-dump": "succeeded", "n2-dump": "skipped"}, states, "runs of dump")
    check.same(wanted, runs.read_text("utf-8").count("receipt queued, 1 copies"), "queued runs")


def change(check: fixture.Check) -> None:
    """A further change keeps the generated password."""
    text = (check.system.root / "active.yaml").read_text("utf-8").replace('"old"', '"new"')
    (check.system.root / "next.yaml").write_text(text, "utf-8")
    check.system.do("apply", "next.yaml", "-y")
    _shops_start(check, "new,")


def restore_head_office(check: fixture.Check) -> None:
    """The archive alone brings back the head office, while the branch is off."""
    running = check.system
    running.stop_all()
    running.directory("c1").rename(running.root / "lost")
    place = ("--dir", running.directory("c1"))
    running.do("server", "restore", "files/hq.tcb", *PASSPHRASE, "--listen", "2s", "--yes", *place)
    head_office(check)
    check.same(check.found["digest"], running.ask("status")["digest"], "the restored document")


def restore(check: fixture.Check) -> None:
    """The restored head office has the secrets, the artifacts, the keys and the history of the job."""
    running = check.system
    restore_head_office(check)
    check.manifest["artifacts"] |= check.manifest["only_in_backup"]
    contents(check)
    command = "jobs --history reprint"
    check.same(check.manifest["said"][command], running.ask(*command.split()), "the restored job history")


def window(check: fixture.Check) -> None:
    """The branch waits until its window is opened on site, and its shops then restart in turn."""
    running = check.system
    _branch_is(check, "held")
    running.stop("c1")
    check.same([1, 1], _starts(check), "starts of the shops before the window")
    for name in BRANCH:
        running.do("server", "open-window", "--dir", running.directory(name))
    _shops_start(check, "new,")
    times = sorted(int(file.read_text().split()[-1]) for file in running.root.glob("n?/state/*-shop/times"))
    check.same(True, times[1] - times[0] >= READY_S, "the shops restart in turn")
    check.same([2, 2], _starts(check), "starts of the shops")


def adoption(check: fixture.Check) -> None:
    """The branch's newer revision is adopted without a restart, and the revision of the keys keeps rising."""
    running = check.system
    _branch_is(check, "stale")
    system.until(lambda: running.do("recovery", "adopt", "-y"), "the revision is adopted")
    running.converged()
    check.same([1, 1], _starts(check), "starts of the shops")
    revision = running.ask("kv", "put", "checked", "yes")["revision"]
    check.same(True, revision > check.manifest["key_revision"], "the revision of the keys has risen")


def outside_the_window(check: fixture.Check) -> None:
    check_0_3.avoid_window(check, 7 * check_0_3.DAY_S)


_STORED = (head_office, history, source)
_STEPS = {
    "archive": (*_STORED, contents, next_backup, branch, protected, jobs, change, restore),
    "markers": (branch, active_instances, head_office, protected),
    "owed": (outside_the_window, branch, active_instances, head_office, check_0_1.documents, source, window),
    "restored": (*_STORED, check_0_1.keys, branch, adoption, protected),
}


def parts(name: str, more: fixture.Part) -> tuple[fixture.Part, ...]:
    """Return the steps for one fixture, in order."""
    return (*_STEPS[name], more, check_0_1.end)
