"""The steps that check the fixtures of 0.11.0. The power of the first two has failed, and both have a backup.

- In `sites`, the sections of the owned folder `shop/` have changed once. The north has its own values. The south has
  become invalid and keeps its values, and the west has never had any. Three programs have left their caches.
- In `pilot`, a staged change of `till/` has reached only the north, and one of `menu/` has gone back. The roles `sign`
  and `pay` reject their current keys, and have saved earlier ones.
- `program` has only the output of a program. The released `tiercast-client` is stored beside it.
"""

import json
import shlex
import time
from collections.abc import Callable
from typing import Any

from tests.released import (
    check_0_1,
    check_0_3,
    check_0_4,
    check_0_7,
    check_0_8,
    check_0_9,
    check_0_10,
    fixture,
    releases,
    system,
)

APPLICATION = releases.HERE / "application_0_11.py"
BRANCHES = ("n1", "s1", "w1")
ANY_STATE = (0, 5, 6, 7)
DELETED_KEY = "/kv/shop/version"


def _await_value(check: fixture.Check, expected: Any, read: Callable[[], Any], what: str) -> None:
    """Wait until `read` returns the expected value. As with `Check.same`, an object may have further fields."""

    def matches() -> bool:
        attempt = fixture.Check(check.system, check.manifest)
        attempt.same(expected, read(), what)
        if attempt.differences:
            raise system.WrongError("; ".join(attempt.differences))
        check.compared += attempt.compared
        return True

    system.until(matches, f"{what} is as recorded")


def _await_copy(check: fixture.Check, server: str, prefix: str, expected: dict[str, str] | int) -> None:
    """`expected` is the whole folder, or the exit code of a read that must fail."""

    def read() -> object:
        place = ("--local", "--dir", check.system.directory(server))
        ran = check.system.run("kv", "get", prefix, "--prefix", *place, "-o", "json")
        return ran.code or sorted((item["key"], item["value"]) for item in json.loads(ran.out)["items"])

    items = sorted(expected.items()) if isinstance(expected, dict) else expected
    _await_value(check, items, read, f"the copy of {prefix} on {server}")


def _request(check: fixture.Check, path: str) -> Any:
    return json.loads(check_0_7.send(check.system, f"/api/admin/v1/kv/{path}"))


def _read_problems(check: fixture.Check) -> dict[str, Any]:
    problems = check.system.ask("status", codes=ANY_STATE)["problems"]
    return {one["id"]: one for one in problems if one["id"].startswith("settings/")}


def _has_ended_histories(check: fixture.Check) -> bool:
    return time.time() < check.manifest["made"] + check_0_8.ENDED_HISTORY_S


def compare_histories(check: fixture.Check) -> None:
    for prefix, expected in check.manifest["folders"].items():
        histories = [expected, check_0_8.read_history(check.system, prefix, "--prefix")]
        if not _has_ended_histories(check):
            histories = [[entry for entry in entries if entry["key"] != DELETED_KEY] for entries in histories]
        check.same(*histories, f"the history of {prefix}")


def keep_problems_open(check: fixture.Check) -> None:
    _await_value(check, check.manifest["problems"], lambda: _read_problems(check), "the list of problems")


# --- sites ------------------------------------------------------------------------------------------------------------


def _expect_settings(check: fixture.Check, expected: Any, token: str = "", **options: str) -> None:
    seen = check_0_8.run_with_client(check.system, check_0_10.APPLICATION, json.dumps(options), token=token)
    check.same(*(json.dumps(one, sort_keys=True) for one in (expected, seen)), f"the settings with {options}")


def start_from_caches(check: fixture.Check) -> None:
    """Programs get their stored settings and secrets while no server runs."""
    token = check.manifest["token"]["token"]
    _expect_settings(check, check.manifest["with_secrets"], token, secrets="shop/", secret_cache="files/secrets.cache")
    for name, options, variables in (
        ("exec_secrets", "--secrets shop/ --secret-cache files/exec-secrets.cache", "SHOP_DB__PASSWORD"),
        ("exec", "--restart --cache files/exec.cache", "SHOP_VERSION SHOP_EXTRA"),
    ):
        line = f"kv exec shop/ --separator __ {options} -- printenv SHOP_DB__HOST {variables}"
        ran = check.system.do(*line.split(), environment={"TIERCAST_TOKEN": token})
        check.same(check.manifest[name], ran.out.splitlines(), f"the variables of `kv exec {options}`")


def _expect_copies(check: fixture.Check, flag: str) -> None:
    """The flag shows that a branch has all earlier writes."""
    for server in BRANCHES:
        _await_copy(check, server, "flags/", {"/kv/flags/on": flag})
        _await_copy(check, server, "shop/", check.manifest["copies"][server])


def read_at_offline_branches(check: fixture.Check) -> None:
    check_0_9.start(check, *BRANCHES)
    _expect_copies(check, "yes")
    for server, expected in check.manifest["settings"].items():
        _expect_settings(check, expected, directory=server)


def compare_sections(check: fixture.Check) -> None:
    """Each site has its values with their sections, and the coordinator changes no branch's copy."""

    def read(name: str) -> Any:
        if name == "sections":
            return _request(check, "sites?key=shop/")["sections"]
        ran = check.system.run("kv", "get", "shop/", "--prefix", "--site", name, "-o", "json")
        return ran.code or json.loads(ran.out)["items"]

    expected = check.manifest["by_site"]
    _await_value(check, expected, lambda: {name: read(name) for name in expected}, "the table of values by site")
    check_0_9.start(check, *(server for server in BRANCHES if server not in check.system.shells))
    check.system.do("kv", "put", "flags/on", flag := str(time.time()))
    _expect_copies(check, flag)


def revert_sections(check: fixture.Check) -> None:
    """The first sections return with the first keys. That base is complete, so both invalid sites recover."""
    if not _has_ended_histories(check):
        return
    first = check.manifest["first"]
    check.system.do("kv", "revert", "shop/", "--prefix", "--to", first["revision"], "--yes")
    check.same(first["sections"], _request(check, "sites?key=shop/")["sections"], "the first sections")
    for server in BRANCHES:
        _await_copy(check, server, "shop/", first.get(server, first["base"]))
    _await_value(check, [], lambda: list(_read_problems(check)), "the list of problems")


# --- pilot ------------------------------------------------------------------------------------------------------------


def _give_python(check: fixture.Check) -> None:
    """The role `pay` finds its Python through a script, so that the document has no path of a machine."""
    words = [system.python_of(check.system.program_of()), "-P"]
    (check.system.root / "python").write_text(f'exec {shlex.join(words)} "$@"\n', encoding="utf-8")


def _await_last_start(check: fixture.Check, role: str, size: str) -> None:
    _await_value(check, [size], lambda: check_0_3.new_lives(check, role)[-1:], f"the last start of {role}")


def _read_change(check: fixture.Check, prefix: str) -> Any:
    return _request(check, f"staged?prefix={prefix}&values=true")["change"]


def start_with_saved_values(check: fixture.Check) -> None:
    """Without a coordinator, the pilot runs the staged values, and roles that reject their keys run the saved ones."""
    _give_python(check)
    check_0_9.start(check, "n1")
    _await_last_start(check, "pay", "1 with an error")
    _await_last_start(check, "sign", "1")
    tried = list(dict.fromkeys(check_0_3.new_lives(check, "sign")))  # a failed program may get a second attempt
    check.same(["13", "1"], tried, "the sizes that sign has tried")
    check.system.kill("n1")
    check_0_9.start(check, "n1", "s1")
    _await_value(check, ["1 with an error"] * 2, lambda: check_0_3.new_lives(check, "pay"), "each start of pay")
    for role, size in {"ntill": "2", "still": "1", "nmenu": "1", "sign": "1"}.items():
        _await_last_start(check, role, size)
    for server, folders in check.manifest["copies"].items():
        for prefix, expected in folders.items():
            _await_copy(check, server, prefix, expected)


def compare_changes(check: fixture.Check) -> None:
    for prefix, expected in check.manifest["changes"].items():
        check.same(expected, _read_change(check, prefix), f"the staged change of {prefix}")
    values = check_0_9.read_values(check.system, "till/")
    check.same([("/kv/till/size", "1")], list(values.items()), "the folder during the early stage")


def report_rejections(check: fixture.Check) -> None:
    def read_states() -> list[str]:
        listings = (check.system.ask("kv", "readers", prefix, codes=ANY_STATE) for prefix in ("sign/", "pay/"))
        return [row["state"] for listing in listings for row in listing["readers"]]

    _await_value(check, ["rejected"] * 2, read_states, "the state of sign and pay")


def pass_early_stage(check: fixture.Check) -> None:
    """The stage of 90 s passes automatically, and the pilot never goes back. `kv abort` closes the other problem."""
    system.until(lambda: check_0_3.new_lives(check, "still")[-1:] == ["2"], "the south has the change", 300)
    expected = {"/kv/till/later": "added", "/kv/till/size": "2"}
    check.same(expected, check_0_9.read_values(check.system, "till/"), "the folder in the last stage")
    check.same(["2"], sorted(set(check_0_3.new_lives(check, "ntill"))), "the sizes at the pilot")
    check.system.do("kv", "abort", "menu/")
    _await_value(check, [], lambda: [one for one in _read_problems(check) if "menu/" in one], "the problem of menu/")


def take_restored_change_back(check: fixture.Check) -> None:
    """The backup has the running change, which goes back after a restore."""
    changes = check.manifest["changes"]
    check.same(changes["menu/"], _read_change(check, "menu/"), "the restored change of menu/")
    check_0_9.start(check, "n1", "s1")
    system.until(lambda: _read_change(check, "till/")["state"] != "running", "the restored change has ended")
    check.same(changes["till/"]["id"], _read_change(check, "till/")["id"], "the restored change of till/")
    for role in ("ntill", "still"):
        _await_last_start(check, role, "1")


# --- program ----------------------------------------------------------------------------------------------------------


def run_application(check: fixture.Check) -> None:
    """A program sees what it saw with 0.11.0, except that a .env file is accepted."""
    seen = check_0_8.run_with_client(check.system, APPLICATION)
    check.same(check.manifest["application"] | {"an .env file": 0}, seen, "what the program sees")


_STORED = (check_0_4.history, check_0_1.keys, compare_histories, keep_problems_open)
_STEPS = {
    "sites": (
        *(start_from_caches, read_at_offline_branches, check_0_4.head_office, *_STORED, compare_sections),
        *(check_0_4.restore_head_office, compare_histories, compare_sections, revert_sections),
    ),
    "pilot": (
        *(start_with_saved_values, check_0_4.head_office, compare_changes, *_STORED, report_rejections),
        *(pass_early_stage, check_0_4.restore_head_office, take_restored_change_back),
    ),
    "program": (run_application,),
}


def parts(name: str, more: fixture.Part) -> tuple[fixture.Part, ...]:
    """Return the steps for one fixture, in order."""
    return (check_0_8.relocate, *_STEPS[name], more, check_0_1.end)
