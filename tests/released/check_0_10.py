"""The steps that check the fixtures of 0.10.0. The power of the first three has failed.

- `owned` has a head office and a branch. The published owned folder `shop/` has had three schemas. There are also an
  owned folder without keys, a former one, tokens with the scopes `schema` and `reveal`, four caches and a backup.
- `large` has three coordinators with values of up to 1.5 MiB in snapshots and journals. c3 is one snapshot behind.
- In `repair`, the cluster has grown to three coordinators past a release that waits for a window and a paused one.
- `readers` has only the output of a program. The released `tiercast-client` is stored beside it.
"""

import base64
import json
import shutil
import time
from typing import Any

from tests.released import (
    check_0_1,
    check_0_3,
    check_0_4,
    check_0_7,
    check_0_8,
    check_0_9,
    fixture,
    releases,
    system,
)

APPLICATION = releases.HERE / "application_0_10.py"
NOT_ALLOWED = 9


def _expect_exactly(check: fixture.Check, expected: Any, found: Any, where: str) -> None:
    """Compare as JSON text, which also shows an added field, and a 1 in place of `true`."""
    known = len(check.differences)
    check.same(expected, found, where)
    if len(check.differences) == known:
        check.same(json.dumps(expected, sort_keys=True), json.dumps(found, sort_keys=True), where)


# --- owned ------------------------------------------------------------------------------------------------------------


def _get_token(check: fixture.Check, account: str) -> str:
    return check.manifest["tokens"][account]["token"]


def _run_as(check: fixture.Check, account: str, *words: object, codes: tuple[int, ...] = (0,)) -> system.Ran:
    return check.system.do(*words, codes=codes, environment={"TIERCAST_TOKEN": _get_token(check, account)})


def _has_ended_histories(check: fixture.Check) -> bool:
    return time.time() < check.manifest["made"] + check_0_8.ENDED_HISTORY_S


def _expect_settings(check: fixture.Check, **options: str) -> None:
    """The client reads the recorded values with their types. With `secrets`, it uses the token of the shop."""
    expected, token = check.manifest["settings"], ""
    if "secrets" in options:
        expected = expected | {"db": expected["db"] | {"password": check.manifest["password"]}}
        token = _get_token(check, "shop")
    seen = check_0_8.run_with_client(check.system, APPLICATION, json.dumps(options), token=token)
    _expect_exactly(check, expected, seen, f"the settings with {options}")


def _read_local_variables(running: system.System, *options: str) -> list[str]:
    names = (f"SHOP_{name}" for name in ("DB__HOST", "VERSION", "IS_OPEN", "EXTRA"))
    command = ("kv", "exec", "shop/", "--separator", "__", "--local", "--dir", running.directory("n1"), *options)
    return running.do(*command, "--", "printenv", *names).out.splitlines()


def _parse_schemas(listing: dict[str, Any]) -> list[Any]:
    return [schema | {"text": json.loads(schema["text"])} for schema in listing["schemas"]]


def _read_schemas(running: system.System, prefix: str) -> list[Any]:
    return _parse_schemas(json.loads(check_0_7.send(running, f"/api/admin/v1/kv/schemas?key={prefix}")))


def start_from_caches(check: fixture.Check) -> None:
    """Programs get their stored settings while no server runs."""
    _expect_settings(check, cache="files/shop.cache")
    _expect_settings(check, cache="files/local.cache", directory="n1")
    variables = _read_local_variables(check.system, "--cache", "files/exec.cache")
    check.same(check.manifest["exec"], variables, "the cached variables of `kv exec`")


def read_at_offline_branch(check: fixture.Check) -> None:
    check_0_9.start(check, "n1")
    variables = system.until(lambda: _read_local_variables(check.system), "the branch has its keys")
    check.same(check.manifest["exec"], variables, "the variables of `kv exec --local`")
    _expect_settings(check, directory="n1")


def compare_folders(check: fixture.Check) -> None:
    """Each folder has its schema, and the history of its keys and schemas."""
    for prefix, listing in check.manifest["schemas"].items():
        check.same(_parse_schemas(listing), _read_schemas(check.system, prefix), f"the schemas of {prefix}")
    for prefix, expected in check.manifest["folders"].items():
        histories = [expected, check_0_8.read_history(check.system, prefix, "--prefix")]
        if not _has_ended_histories(check):
            lasting = {item["key"] for item in check.found["keys"] if item["key"].startswith("/kv/shop/")}
            histories = [[entry for entry in entries if entry["key"] in lasting] for entries in histories]
        check.same(*histories, f"the history of {prefix}")


def enforce_schemas(check: fixture.Check) -> None:
    """An owned folder checks its writes even without keys, and a former one does not. Tables mask `writeOnly` keys."""
    running = check.system
    rejected = {
        "shop/pool_size": "0",
        "shop/unknown": "1",
        "shop/db/password": "in the clear",
        "shop/extra/debug": "true",
        "emptied/port": "http",
    }
    for key, value in rejected.items():
        check.same(check_0_9.INVALID_VALUE, running.run("kv", "put", key, value).code, f"exit code for {key}={value}")
    running.do("kv", "put", "former/port", "http")
    pin = next(item["value"] for item in check.found["keys"] if item["key"] == "/kv/legacy/pin")
    for words in (("get", "legacy/", "--prefix"), ("history", "legacy/pin")):
        check.same(False, pin in running.do("kv", *words).out, f"whether `kv {words[0]}` shows the pin")


def use_scopes(check: fixture.Check) -> None:
    """The shop's token reveals the shop's secrets, and neither token has gained a right."""
    _expect_settings(check, secrets="shop/", cache="files/secrets.cache")
    command = ("kv", "exec", "shop/", "--separator", "__", "--secrets", "shop/", "--", "printenv", "SHOP_DB__PASSWORD")
    check.same(f"{check.manifest['password']}\n", _run_as(check, "shop", *command).out, "the secret in `kv exec`")
    (check.system.root / "port.yaml").write_text("port: 1\n", encoding="utf-8")
    for account, line in (
        ("shop", "kv exec shop/ --secrets other/ -- true"),
        ("shop", "kv put shop/pool_size 2"),
        ("ci", "kv exec shop/ --secrets shop/ -- true"),
        ("ci", "kv put former/port 2"),
        ("ci", "kv apply port.yaml emptied/ --no-schema --yes"),
    ):
        _run_as(check, account, *line.split(), codes=(NOT_ALLOWED,))


def revert_folder(check: fixture.Check) -> None:
    """The team returns the folder to each earlier schema with its values, and the branch follows a later change."""
    running = check.system
    for name in ("second", "first") if _has_ended_histories(check) else ():
        earlier = check.manifest[name]
        _run_as(check, "ci", "kv", "revert", "shop/", "--prefix", "--to", earlier["revision"], "--yes")
        _expect_exactly(check, earlier["values"], check_0_9.read_values(running, "shop/"), f"the {name} values")
        expected = _parse_schemas(earlier["schemas"]["shop/"])[0]["text"]
        _expect_exactly(check, expected, _read_schemas(running, "shop/")[0]["text"], f"the {name} schema")
    _run_as(check, "ci", "kv", "put", "shop/db/host", "five.example", "--wait")
    item = running.ask("kv", "get", "shop/db/host", "--local", "--dir", running.directory("n1"))["items"][0]
    check.same("five.example", item["value"], "the changed key at the branch")


def read_restored_secret(check: fixture.Check) -> None:
    _expect_settings(check, secrets="shop/")


# --- large ------------------------------------------------------------------------------------------------------------


def _describe_large_keys(running: system.System) -> dict[str, list[Any]]:
    """Return the digest, the size and the revisions of each value."""
    described = {}
    for item in system.until(lambda: running.ask("kv", "get", "large/", "--prefix"), "the keys are read")["items"]:
        data = base64.b64decode(item["value"]) if item["encoding"] else item["value"].encode()
        numbers = (item[name] for name in ("create_revision", "mod_revision", "version"))
        described[item["key"]] = [fixture.sha256(data)[:16], len(data), *numbers]
    return described


def catch_up_from_snapshot(check: fixture.Check) -> None:
    """While c1 is off, there is no majority until c3 has received a snapshot from c2."""
    check_0_9.start(check, "c2", "c3")
    check_0_1.log_in_within(lambda: check_0_1.log_in(check.system, check.manifest["logins"]["ada"]))
    _expect_exactly(check, check.manifest["large"], _describe_large_keys(check.system), "the values without c1")


def serve_received_snapshot(check: fixture.Check) -> None:
    """c3 has a write that c1 lacks. Without c2, c3 must therefore lead, and serves what it has received."""
    running = check.system
    system.until(lambda: running.do("kv", "put", "written", "without c1"), "a key is written")
    running.kill("c2", "c3")
    check_0_9.start(check, "c1", "c3")
    _expect_exactly(check, check.manifest["large"], _describe_large_keys(running), "the values without c2")
    values = system.until(lambda: check_0_9.read_values(running, "written"), "the last write is read")
    check.same({"/kv/written": "without c1"}, values, "the last write")
    check_0_9.start(check, "c2")
    check.same(check.found["digest"], running.converged()["digest"], "the active document")


# --- repair -----------------------------------------------------------------------------------------------------------


def _expect_starts(check: fixture.Check, expected: dict[str, list[str]], when: str) -> None:
    def read_starts() -> dict[str, list[str]]:
        return {role: check_0_3.new_lives(check, role) for role in expected}

    system.until(lambda: all(read_starts().values()), "every program has started")
    check.same(expected, read_starts(), f"the starts {when}")


def start_new_coordinators(check: fixture.Check) -> None:
    """The two new coordinators make a majority without the first one."""
    check_0_9.start(check, "c2", "c3", "n1", "s1")
    system.until(lambda: check.system.do("kv", "put", "written", "without c1"), "a key is written")
    check_0_4.head_office(check)


def keep_releases_waiting(check: fixture.Check) -> None:
    """Neither release goes on by itself. The rollouts are shown as before once every server has reported."""

    def is_shown_as_before() -> bool:
        attempt = fixture.Check(check.system, check.manifest)
        check_0_4.history(attempt)
        if attempt.differences:
            raise system.WrongError("; ".join(attempt.differences))
        check.compared += attempt.compared
        return True

    system.until(is_shown_as_before, "the history and the rollouts are as recorded", pause_s=2)
    _expect_starts(check, {"shop": ["old"], "n1-signs": ["old"], "s1-signs": ["new"]}, "while the releases wait")


def finish_releases(check: fixture.Check) -> None:
    """Both releases finish, and keep the three coordinators."""
    running = check.system

    def open_window() -> bool:
        running.do("server", "open-window", "--dir", running.directory("n1"))
        return all("new" in check_0_3.new_lives(check, role) for role in ("shop", "n1-signs"))

    system.until(lambda: running.do("rollout", "resume", "--app", "signs"), "the staged release resumes")
    system.until(open_window, "both releases start", pause_s=2)
    running.converged()
    _expect_starts(check, {"shop": ["old", "new"], "n1-signs": ["old", "new"], "s1-signs": ["new"]}, "at the end")
    check.same(True, "mic3" in running.do("show", "active", "--document").out, "whether the document has mic3")
    running.kill("c1")
    system.until(lambda: running.do("kv", "put", "written", "after the releases"), "a key is written without c1")


# --- readers ----------------------------------------------------------------------------------------------------------


def run_application(check: fixture.Check) -> None:
    """A program sees what it saw with 0.10.0."""
    program = shutil.copyfile(APPLICATION, check.system.root / "application.py")  # `kv readers` shows the file's name
    check.same(check.manifest["application"], check_0_8.run_with_client(check.system, program), "what the program sees")


_STEPS = {
    "owned": (
        *(start_from_caches, read_at_offline_branch, check_0_4.head_office, check_0_4.history, check_0_1.keys),
        *(compare_folders, check_0_1.people, enforce_schemas, use_scopes, revert_folder),
        *(check_0_4.restore_head_office, compare_folders, read_restored_secret),
    ),
    "large": (catch_up_from_snapshot, serve_received_snapshot),
    "repair": (check_0_4.outside_the_window, start_new_coordinators, keep_releases_waiting, finish_releases),
    "readers": (run_application,),
}


def parts(name: str, more: fixture.Part) -> tuple[fixture.Part, ...]:
    """Return the steps for one fixture, in order."""
    return (check_0_8.relocate, *_STEPS[name], more, check_0_1.end)
