"""The steps that check the fixtures of 0.12.0.

- In `fallback`, the power has failed at the head office and at two branches. Two roles and two caches of `kv exec` have
  saved their good values together with the previous ones, and the folders now have values with which the programs fail.
  A change was aborted while its frozen pilot was offline, and two accounts have changed values by site.
- `snapshots` has a store in etcd as three snapshots. The coordinator's mark and the branch's record of heartbeats
  belong to the late one. The early one lacks writes, and the third is the early one with the verdict that says so.
"""

import itertools
import json
import shutil
import tarfile
import time
from typing import Any

from tests.released import check_0_1, check_0_3, check_0_8, check_0_9, check_0_11, etcd, fixture, releases, system

WITH_ETCD = "snapshots"
ETCD_ADDRESS = "127.0.71.9"
PASSWORD = "correct horse ada"
FOLDERS = ("till/", "sign/", "menu/", "shop/")
FREEZE_S = 359 * 86400
CACHES = {
    "exec.cache": ("--cache", "none"),
    "secret.cache": ("--secrets till/ --secret-cache", "the till's"),
}
"""The options that name each cache, and the password that a program gets from it."""
PROGRAM = 'echo "$TILL_SIZE $TILL_MODE ${TILL_PASSWORD:-none}" >>"$0"; [ "$TILL_MODE" != broken ] && exec sleep 1000000'
MARK, BRANCH_HEARTBEATS, OWN_HEARTBEATS = "c1/store/etcd-mark", "n1/ledger/heartbeats", "c1/ledger/heartbeats"


def log_in(check: fixture.Check) -> None:
    check_0_1.log_in_within(lambda: check.system.do("login", "ada", "--password-stdin", given=f"{PASSWORD}\n"))


def _read_keys(check: fixture.Check, prefix: str = "/kv/", *options: str) -> Any:
    return check.system.ask("kv", "get", prefix, "--prefix", *options)["items"]


def compare_documents(check: fixture.Check) -> None:
    revisions = {str(one["version"][1]): one for one in check.system.ask("history")["revisions"]}
    for number, revision in revisions.items():
        files = check.system.ask("show", number, "--document")["files"]
        revision["texts"] = [fixture.sha256(file["text"]) for file in files]
    check.same(check.manifest["documents"], revisions, "the revisions")


# --- fallback ---------------------------------------------------------------------------------------------------------


def renew_previous_values(check: fixture.Check) -> None:
    """Previous values expire after a day, so their time moves forward by the age of the fixture."""
    for pattern in ("*/settings/*.json", "files/*.cache"):
        for file in check.system.root.glob(pattern):
            saved = json.loads(file.read_bytes())
            if saved.get("previous"):
                saved["previous"]["until"] += time.time() - check.manifest["made"]
                file.write_text(json.dumps(saved), encoding="utf-8")


def _read_starts(check: fixture.Check, role: str) -> list[str]:
    """Return the size and the mode of each new start. The till gets them as JSON."""
    lines = check_0_3.new_lives(check, role)
    return [
        " ".join(str(json.loads(line)[name]) for name in ("size", "mode")) if role == "till" else line for line in lines
    ]


def _find_fallback(starts: list[str]) -> str:
    """Return the first good values that follow broken ones, or an empty text."""
    pairs = itertools.pairwise(starts)
    return next((later for earlier, later in pairs if "broken" in earlier and "broken" not in later), "")


def start_from_caches(check: fixture.Check) -> None:
    """No server runs. The command gets a copy of each cache, because it may rewrite the file."""
    root, token = check.system.root, {"TIERCAST_TOKEN": check.manifest["token"]}
    for name, (options, password) in CACHES.items():
        copy = shutil.copy(root / "files" / name, root)
        script = 'echo "$TILL_SIZE $TILL_MODE ${TILL_PASSWORD:-none}"'
        ran = check.system.do(
            "kv", "exec", "till/", *options.split(), copy, "--", "sh", "-c", script, environment=token
        )
        check.same(f"2 good {password}\n", ran.out, f"the variables from {name}")


def start_offline_branches(check: fixture.Check) -> None:
    check_0_9.start(check, "n1", "s1")
    for server, folders in check.manifest["copies"].items():
        for prefix, expected in folders.items():
            check_0_11._await_copy(check, server, prefix, expected)
    for role in ("till", "sign", "menu"):
        check_0_11._await_value(
            check, ["2 good"], lambda one=role: _read_starts(check, one)[:1], f"the start of {role}"
        )


def compare_settings(check: fixture.Check) -> None:
    running, expected = check.system, check.manifest["settings"]
    check_0_9.start(check, "c1")
    log_in(check)
    check.same(expected["keys"], _read_keys(check), "the keys")
    for prefix in FOLDERS:
        check.same(expected[f"history of {prefix}"], check_0_8.read_history(running, prefix, "--prefix"), prefix)
    for site in ("central", "north", "south"):
        check.same(expected[f"values at {site}"], _read_keys(check, "shop/", "--site", site), f"the values at {site}")
        history = check_0_8.read_history(running, "shop/", "--prefix", "--site", site)
        check.same(expected[f"history at {site}"], history, f"the history at {site}")
    audit = [json.loads(line) for line in running.do("audit", "--export", "-").out.splitlines()]
    check.same(check.manifest["audit"], audit[: len(check.manifest["audit"])], "the audit log")
    if time.time() < check.manifest["made"] + FREEZE_S:
        check.same(check.manifest["freezes"], running.ask("freeze"), "the freezes")


def fall_back_in_roles(check: fixture.Check) -> None:
    """The till's saved values were withdrawn, so it returns to the previous ones. The frozen pilot leaves the values of
    the aborted change.
    """
    for role, expected in {"sign": "2 good", "till": "1 good"}.items():
        found = system.until(lambda one=role: _find_fallback(_read_starts(check, one)), f"{role} falls back")
        check.same(expected, found, f"the last good values of {role}")
    check_0_11._await_value(check, ["1 good"], lambda: _read_starts(check, "menu")[-1:], "the last start of menu")


def fall_back_from_caches(check: fixture.Check) -> None:
    running = check.system
    for name, (options, password) in CACHES.items():
        starts = running.root / f"{name}.starts"
        words = ("kv", "exec", "till/", "--restart", "--ready", "sleep 1", *options.split(), f"files/{name}")
        running.environment["TIERCAST_TOKEN"] = check.manifest["token"]
        process = running.background(name, "", *words, "--", "sh", "-c", PROGRAM, starts)
        del running.environment["TIERCAST_TOKEN"]
        try:
            found = system.until(lambda file=starts: _find_fallback(file.read_text().splitlines()), "a fallback")
        finally:
            process.kill()
            process.wait()
        check.same(f"1 good {password}", found, f"the previous values in {name}")


# --- snapshots --------------------------------------------------------------------------------------------------------


def _restart(check: fixture.Check, snapshot: str, *evidence: str) -> None:
    """Begin again from the archive, with this snapshot in etcd and without the other files of evidence."""
    root = check.system.root
    check.system.end()
    for name in ("etcd", "files", *check.manifest["servers"]):
        shutil.rmtree(root / name, ignore_errors=True)
    with tarfile.open(releases.V0_12.folder / f"{WITH_ETCD}.tar.gz") as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)  # the Python of Debian 12 has no filters
        archive.extractall(root)
    check_0_8.relocate(check)
    for file in {MARK, BRANCH_HEARTBEATS, OWN_HEARTBEATS}.difference(evidence):
        (root / file).unlink()
    etcd.start(check.system, ETCD_ADDRESS, root / "files" / f"{snapshot}.snapshot")
    check_0_9.start(check, "c1")


def _await_request_for_recovery(check: fixture.Check) -> None:
    """The stored login expires after 12 hours. A read then fails with code 9 instead of 8, and a login with 8."""

    def read() -> list[object]:
        ran = check.system.run("kv", "get", "/kv/", "--prefix")
        return [ran.code == (9 if "has expired" in ran.stderr else 8), "store recover" in ran.stderr]

    check_0_11._await_value(check, [True, True], read, "the result of a read")
    ran = check.system.run("login", "ada", "--password-stdin", given=f"{PASSWORD}\n")
    check.same([8, True], [ran.code, "the store needs recovery" in ran.stderr], "the result of a login")


def open_late_snapshot(check: fixture.Check) -> None:
    _restart(check, "late", MARK, BRANCH_HEARTBEATS, OWN_HEARTBEATS)
    check_0_9.start(check, "n1")
    log_in(check)
    system.until(lambda: check.system.own("n1")["parent"], "the branch is connected")
    check.same(check.manifest["late"], _read_keys(check), "the keys")


def notice_loss_by_verdict(check: fixture.Check) -> None:
    _restart(check, "judged")
    _await_request_for_recovery(check)


def notice_loss_by_branch(check: fixture.Check) -> None:
    _restart(check, "early", BRANCH_HEARTBEATS)
    check_0_9.start(check, "n1")
    _await_request_for_recovery(check)


def notice_loss_by_mark_and_recover(check: fixture.Check) -> None:
    _restart(check, "early", MARK)
    _await_request_for_recovery(check)
    check.system.stop("c1")
    check.system.do("store", "recover", "--listen", "2s", "--yes", "--dir", check.system.directory("c1"))
    check_0_9.start(check, "c1")
    log_in(check)
    expected = [{"key": item["key"], "value": item["value"]} for item in check.manifest["early"]]
    check.same(expected, _read_keys(check), "the keys after the recovery")


_STEPS = {
    "fallback": (
        *(check_0_8.relocate, renew_previous_values, start_from_caches, start_offline_branches, compare_settings),
        *(compare_documents, fall_back_in_roles, fall_back_from_caches),
    ),
    WITH_ETCD: (
        *(open_late_snapshot, compare_documents, notice_loss_by_verdict, notice_loss_by_branch),
        notice_loss_by_mark_and_recover,
    ),
}


def parts(name: str, more: fixture.Part) -> tuple[fixture.Part, ...]:
    """Return the steps for one fixture, in order."""
    return (*_STEPS[name], more, check_0_1.end)
