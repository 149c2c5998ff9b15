"""Writes a history of keys on a real system whose document has `SECTION`, and checks the history after a restore."""

import json

from tests.integration import two_site_cluster as clusters

SECTION = "keys: {history: [flags/]}\n"


def _run(world, *words, **variables):
    result = world.run(*words, **variables)
    assert result.code == 0, result
    return result.out


def _entries(world):
    return json.loads(_run(world, "kv", "history", "flags/", "--prefix", "-o", "json"))["entries"]


def _changes(entries):
    return [(one["key"].removeprefix("/kv/flags/"), one.get("value") or one["type"], one["account"]) for one in entries]


def write(world):
    """Let two accounts change one key and delete another, and return the entries."""
    clusters.until(lambda: world.run("kv", "history", "flags/", "--prefix").code == 0, "the prefix has a history")
    _run(world, "admin", "add", "deploy", "--role", "operator", "--no-password")
    token = _run(world, "admin", "token", "create", "deploy").strip()
    _run(world, "kv", "put", "flags/changed", "on")
    _run(world, "kv", "put", "flags/deleted", "last")
    _run(world, "kv", "put", "flags/changed", "off", TIERCAST_TOKEN=token)
    _run(world, "kv", "del", "flags/deleted", TIERCAST_TOKEN=token)
    entries = _entries(world)
    assert _changes(entries) == [
        ("deleted", "delete", "deploy"),
        ("changed", "off", "deploy"),
        ("deleted", "last", "admin"),
        ("changed", "on", "admin"),
    ]
    return entries


def check_restored(world, entries):
    """Check that the entries have kept their revisions, times, accounts and values, and that both keys revert."""
    assert _entries(world) == entries
    for key, value in (("flags/changed", "on"), ("flags/deleted", "last")):
        _run(world, "kv", "revert", key)
        assert _run(world, "kv", "get", key).strip() == value
    after = _entries(world)
    assert (_changes(after[:2]), after[2:]) == ([("deleted", "last", "admin"), ("changed", "on", "admin")], entries)
