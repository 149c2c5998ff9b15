"""The steps that check the fixtures of 0.13.0.

- In `folders`, the power has failed at the head office and at two branches. Its folders have types, an order and
  histories, but no schema. The change of `menu/` is in its first stage, and the one of `sign/` has gone back.
- `leases` is only the backup of a store in etcd, with keys that have leases.
"""

import shutil
from typing import Any

from tests.released import check_0_1, check_0_3, check_0_8, check_0_9, check_0_11, check_0_12, fixture

SITES = ("north", "south")
SETTLED_FOLDERS = ("conf/", "env/", "shop/", "till/", "sign/", "idle/")
"""The running change of `menu/` may end at any time, which adds to its history."""


def _read_as_json(check: fixture.Check, *options: str) -> str:
    """Return `conf/` as one text, which shows all types and the order."""
    return check.system.do("kv", "exec", "conf/", "--env-json", "V", *options, "--", "printenv", "V").out.strip()


def _read_keys(check: fixture.Check, prefix: str = "/kv/", *options: str) -> Any:
    return check.system.ask("kv", "get", prefix, "--prefix", *options)["items"]


def start_coordinator(check: fixture.Check) -> None:
    check_0_9.start(check, "c1")
    check_0_12.log_in(check)


def restore_backup(check: fixture.Check) -> None:
    directory = check.system.directory("c1")
    check.system.end()
    shutil.rmtree(directory, ignore_errors=True)
    options = ("--passphrase-file", "files/passphrase", "--listen", "2s", "--yes", "--dir", directory)
    check.system.do("server", "restore", "files/hq.tcb", *options)
    start_coordinator(check)


# --- folders ----------------------------------------------------------------------------------------------------------


def start_from_caches(check: fixture.Check) -> None:
    check.same(check.manifest["typed"]["json"], _read_as_json(check, "--cache", "files/json.cache"), "the cached JSON")
    words = ("kv", "exec", "till/", "--secrets", "till/", "--secret-cache", "files/secret.cache")
    token = {"TIERCAST_TOKEN": check.manifest["token"]}
    ran = check.system.do(*words, "--", "printenv", "TILL_SIZE", "TILL_PASSWORD", environment=token)
    check.same(["3", "the first"], ran.out.splitlines(), "the values that were read last")


def start_offline_branches(check: fixture.Check) -> None:
    check_0_9.start(check, "n1", "s1")
    for role in ("conf", "env", "sign", "nmenu"):
        expected = check.manifest["lives"][role][-1:]
        check_0_11._await_value(check, expected, lambda one=role: check_0_3.new_lives(check, one)[:1], role)


def compare_settings(check: fixture.Check) -> None:
    expected = check.manifest["settings"]
    check.same(expected["keys"], _read_keys(check), "the keys")
    check.same(expected["conf/ as JSON"], _read_as_json(check), "the types and the order")
    for prefix in SETTLED_FOLDERS:
        check.same(expected[f"history of {prefix}"], check_0_8.read_history(check.system, prefix, "--prefix"), prefix)
    for site in SITES:
        check.same(expected[f"values at {site}"], _read_keys(check, "shop/", "--site", site), f"the values at {site}")
        history = check_0_8.read_history(check.system, "shop/", "--prefix", "--site", site)
        check.same(expected[f"history at {site}"], history, f"the history at {site}")


def end_the_running_change(check: fixture.Check) -> None:
    """The stored change has the earlier values, to which its pilot returns. It may already have timed out."""
    check.system.run("kv", "abort", "menu/")
    check_0_11._await_value(check, ["1"], lambda: check_0_3.new_lives(check, "smenu")[-1:], "the pilot's last start")
    check.same([{"value": "1"}], _read_keys(check, "menu/"), "the folder of the change")


def import_export(check: fixture.Check) -> None:
    check.system.do("kv", "del", "conf/", "--prefix", "--yes", "--urgent", "--no-wait")
    check.system.do("kv", "import", "files/conf.export", "--urgent", "--no-wait")
    check.same(check.manifest["typed"]["json"], _read_as_json(check), "the imported folder")


# --- leases -----------------------------------------------------------------------------------------------------------


def compare_leases(check: fixture.Check) -> None:
    expected = check.manifest["leased"]
    check.same(expected["keys"], _read_keys(check), "the keys")
    listed = check.system.ask("kv", "lease", "list")["leases"]
    check.same(expected["leases"], sorted([one["lease"], one["ttl_s"]] for one in listed), "the leases")
    check.same(check.manifest["json"], _read_as_json(check), "the types and the order")
    (lease,) = {one["lease"] for one in _read_keys(check, "app/workers/")}
    check.system.do("kv", "lease", "revoke", lease)
    check.same([one for one in expected["keys"] if one["lease"] != lease], _read_keys(check), "the remaining keys")


_STEPS = {
    "folders": (
        *(check_0_8.relocate, start_from_caches, start_offline_branches, start_coordinator, compare_settings),
        *(check_0_12.compare_documents, end_the_running_change, import_export),
    ),
    "leases": (check_0_8.relocate, restore_backup, compare_leases),
}


def parts(name: str, more: fixture.Part) -> tuple[fixture.Part, ...]:
    """Return the steps for one fixture, in order."""
    return (*_STEPS[name], more, check_0_1.end)
